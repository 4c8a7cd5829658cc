# SPDX-License-Identifier: BSD-2-Clause
"""Runs beside the agent of one node: follows the API, reloads the agent and reports its state."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Any, Final, Protocol, Self

from lightkube import AsyncClient
from lightkube.operators import in_

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.kubernetes import desired, labels, models, removal, secret
from pyxdp_gossip.agent.kubernetes.files import AgentFiles
from pyxdp_gossip.agent.kubernetes.mirror import (
    API_ERRORS,
    CONFLICT,
    FORBIDDEN,
    NAME,
    Mirror,
    describe,
    retry_after_s,
    status_of,
)
from pyxdp_gossip.agent.kubernetes.models import EndpointSlice, Node, Secret
from pyxdp_gossip.agent.kubernetes.reports import Pod, ReportWriter
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.agent.problems import SERVICE_SKIPPED, UNKNOWN_DATA_PLANE
from pyxdp_gossip.api.status import (
    Status,
)
from pyxdp_gossip.errors import ConfigError, GossipError, abbreviate_list
from pyxdp_gossip.session import Service

STEP_S: Final = 1.0  # The agent's state is polled at this interval.
DEBOUNCE_S: Final = 0.1  # Changes that arrive within this time share one reload.
STATUS_INTERVAL_S: Final = 5.0
RECHECK_S: Final = 30.0  # The node's routes and rules are examined again after this time.
# How long a stopping agent asks whether it has a successor. It keeps working meanwhile, and the
# kubelet kills it after 30 seconds (the default of terminationGracePeriodSeconds).
REMOVAL_TIMEOUT_S: Final = 20.0
STEP_ERRORS: Final = (*API_ERRORS, GossipError, RuntimeError)


class ControlledAgent(Protocol):
    """The running agent. Each method may block, and may raise GossipError or RuntimeError."""

    @property
    def is_ready(self) -> bool: ...
    @property
    def label(self) -> bool | None: ...
    def reload(self) -> dict[str, Any]: ...
    def status(self) -> Status: ...
    def forget(self, host: int) -> None: ...
    def set_backends(self, *, gone: Iterable[Address], unserved: Iterable[Service]) -> None: ...


class Kernel(Protocol):
    """The node's kernel. Each method may raise GossipError."""

    def unreachable(self, services: Collection[Service]) -> dict[Service, str]:
        """Maps the services that the agent would refuse to the reason."""

    def has_unknown_data_plane(self, services: Collection[Service]) -> bool:
        """Returns whether neither kube-proxy nor a listener serves one of the services."""


class Controller:
    """A context manager that runs the controller's thread.

    Args:
        keep_all: whether to select the LoadBalancer Services that have no annotation.
        log: a logger as returned by `log_of()`.

    Attributes:
        is_current: is set once the files have been written from the API's present state.
        config: the path of the agent's configuration.
        agent: the caller sets this attribute when the agent runs.
    """

    def __init__(
        self,
        client: AsyncClient,
        pod: Pod,
        files: AgentFiles,
        kernel: Kernel,
        log: Logger,
        *,
        keep_all: bool,
    ) -> None:
        self._client = client
        self._pod = pod
        self._files = files
        self._kernel = kernel
        self._log = log
        self._keep_all = keep_all
        self._reports = ReportWriter(client, pod)
        self._changed, self._pods_changed = asyncio.Event(), asyncio.Event()
        changed, of_agents = self._changed.set, {desired.SERVICE_NAME: NAME}
        self._services = Mirror(client, models.Service, changed, log, namespace="*")
        self._slices = Mirror(client, EndpointSlice, changed, log, labels=of_agents)
        self._secret = Mirror(client, Secret, changed, log, fields={"metadata.name": NAME})
        self._node = Mirror(client, Node, lambda: None, log, fields={"metadata.name": pod.node})
        self._selected: list[desired.Selected] = []
        self._pods: Mirror[EndpointSlice] | None = None  # The slices of the Services in `_names`.
        self._pods_task: asyncio.Task[None] | None = None
        self._names: set[str] = set()
        self._backends: desired.Backends | None = None
        self._applied = frozenset(files.services)  # The services that the agent has.
        self._recheck_at = 0.0
        self._needs_reload = False
        self._reload_error = ""
        self._has_unknown_data_plane = False
        self._data_plane_at = 0.0
        self._problems: dict[str, str] = {}  # The controller's own problems, by their source.
        self._status: Status | None = None
        self._status_at = 0.0
        self._is_stopping = False
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="xg-kube", daemon=True)
        self.is_current = threading.Event()
        self.config = files.config
        self.agent: ControlledAgent | None = None

    def __enter__(self) -> Self:
        self._thread.start()
        self._task = asyncio.run_coroutine_threadsafe(self._run(), self._loop)
        return self

    def __exit__(self, *_exc: object) -> None:
        self._task.cancel()
        asyncio.run_coroutine_threadsafe(self._close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    def check(self) -> None:
        """Raises the error that has ended the controller's task. Such an error is a bug."""
        if self._task.done():
            self._task.result()

    def leaves_for_good(self) -> bool:
        """Returns whether no new pod will replace this one on the node.

        In that case, this method also removes the key file, and usually the node's label.
        """
        return asyncio.run_coroutine_threadsafe(self._leave_if_removed(), self._loop).result()

    # ---- code that runs in the controller's thread ----

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as self._group:
            for mirror in (self._services, self._slices, self._secret, self._node):
                self._group.create_task(mirror.run())
            self._group.create_task(self._configure_forever())
            self._group.create_task(self._follow_pods_forever())
            self._group.create_task(self._report_forever())

    async def _close(self) -> None:
        with contextlib.suppress(*API_ERRORS):
            async with asyncio.timeout(STEP_S):
                problems = ["the agent has stopped"]
                await self._reports.update_lease(is_ready=False, sessions=0, problems=problems)
        await self._client.close()

    async def _configure_forever(self) -> None:
        while True:
            if await _is_set_soon(self._changed):
                await asyncio.sleep(DEBOUNCE_S)
                self._changed.clear()
                self._recheck_at = 0
            await self._attempt(self._update_key, self._write_files, self._reload)

    async def _follow_pods_forever(self) -> None:
        # This loop has no debounce, because new connections fail until the agent knows.
        while await self._pods_changed.wait():
            self._pods_changed.clear()
            await self._attempt(self._update_backends)
            if self.agent is None or self._update_backends.__name__ in self._problems:
                await asyncio.sleep(DEBOUNCE_S)
                self._pods_changed.set()

    async def _report_forever(self) -> None:
        while True:
            await self._attempt(self._read_status, self._update_label, self._check_data_plane)
            await self._attempt(self._update_lease, self._update_events)
            await asyncio.sleep(STEP_S)

    async def _attempt(self, *steps: Callable[[], Awaitable[None]]) -> None:
        """Runs steps. If one fails, logs the error once and lists it until the step succeeds.

        The listed errors are published as problems in the Lease.
        """
        for step in steps:
            try:
                await step()
            except STEP_ERRORS as error:
                if status_of(error) == CONFLICT:
                    # The step used an outdated copy of an object. The mirror is about to receive
                    # the newer version, and the step then runs again.
                    continue
                if self._problems.get(step.__name__) != describe(error):
                    self._log.warning("Kubernetes step failed", reason=describe(error))
                self._problems[step.__name__] = describe(error)
                await asyncio.sleep(retry_after_s(error))
            else:
                self._problems.pop(step.__name__, None)

    # ---- from the API to the agent ----

    async def _update_key(self) -> None:
        """Takes the key from the Secret, or else puts one there."""
        found, files = self._secret.first, self._files
        if self._secret.objects is None or self._slices.objects is None or self._is_stopping:
            return
        if key := secret.key_of(found, files.key if self.agent else ""):
            self._recheck_at = self._recheck_at if key == files.key else 0
            files.key = key
        elif files.key or not desired.members_of(self._slices.all, files.address, serving=True):
            await secret.fill(self._client, found, files.key)
        else:  # A new key would split the cluster.
            raise ConfigError(
                f"waiting for a running agent to restore the key in the Secret {NAME}"
            )

    async def _write_files(self) -> None:
        files, now = self._files, time.monotonic()
        mirrors: list[Mirror[Any]] = [self._services, self._slices, self._secret]
        if now < self._recheck_at or not files.key or self._is_stopping:
            return
        if any(mirror.objects is None for mirror in mirrors):
            return
        selected = desired.select(self._services.all, files.address, keep_all=self._keep_all)
        added = {service for each in selected for service in each.services} - self._applied
        self._selected = desired.admit(selected, self._applied, self._kernel.unreachable(added))
        files.services = sorted(
            {service for each in self._selected for service in each.services}, key=str
        )
        files.members = desired.members_of(self._slices.all, files.address, serving=False)
        self._needs_reload |= files.write()
        self.is_current.set()
        self._watch_pods()
        self._recheck_at = now + RECHECK_S

    async def _reload(self) -> None:
        # A failed reload is not retried until the files change again, because every attempt would
        # add an error to the log.
        if self.agent and self._needs_reload:
            self._needs_reload = False
            self._reload_error = (await asyncio.to_thread(self.agent.reload)).get("error", "")
            if not self._reload_error:
                self._applied = frozenset(self._files.services)
        if self._reload_error:
            raise ConfigError(f"the agent could not reload its configuration: {self._reload_error}")

    def _watch_pods(self) -> None:
        """Watches only the EndpointSlices of the kept Services, since a cluster has many others."""
        names = {selected.name for selected in self._selected if selected.services}
        if names != self._names:
            if self._pods_task:
                self._pods_task.cancel()
            self._names, self._pods, self._pods_task = names, None, None
            if names:
                query = {"namespace": "*", "labels": {desired.SERVICE_NAME: in_(sorted(names))}}
                changed = self._pods_changed.set
                self._pods = Mirror(self._client, EndpointSlice, changed, self._log, **query)
                self._pods_task = self._group.create_task(self._pods.run())
        self._pods_changed.set()

    async def _update_backends(self) -> None:
        if self.agent is None or (self._pods and self._pods.objects is None):
            return
        backends = desired.Backends(self._selected, self._pods.all if self._pods else ())
        gone, unserved = (
            backends.gone_of(self._files.backends),
            backends.unserved_on(self._pod.node),
        )
        if self._pods and self._pods.unreadable:
            gone = []  # Any of these pods may be alive, and listed in an unreadable slice.
        self._backends = backends
        await asyncio.to_thread(self.agent.set_backends, gone=gone, unserved=unserved)
        self._files.write_backends([*gone, *sorted(backends.addresses, key=int)])

    # ---- from the agent to the API ----

    async def _read_status(self) -> None:
        """Reads the agent's status, and makes it forget the dead hosts that have no pod."""
        agent, now = self.agent, time.monotonic()
        if agent is None or self._is_stopping:
            return
        is_recent = now - self._status_at < STATUS_INTERVAL_S
        if is_recent and self._status and agent.is_ready == self._status["ready"]:
            return
        self._status = None  # An agent that does not reply is not ready.
        self._status, self._status_at = await asyncio.to_thread(agent.status), now
        addresses = set(map(str, self._files.members))
        for member in self._status["members"] if self.is_current.is_set() else ():
            if member["state"] in ("dead", "left") and member["address"] not in addresses:
                # The call fails if another agent has already made the POP forget this host.
                with contextlib.suppress(ConfigError):
                    await asyncio.to_thread(agent.forget, member["host"])

    async def _update_label(self) -> None:
        """Applies the agent's decision on the label, unless the agent does not reply."""
        node, is_set = self._node.first, self.agent.label if self.agent and self._status else None
        if node is None or is_set is None or self._is_stopping:
            return
        if is_set != labels.has_label(node) or (is_set and labels.is_stale(node)):
            await labels.set_label(self._client, node, is_set)
            self._log.info("node label", is_set=is_set)

    async def _check_data_plane(self) -> None:
        if self._status and (now := time.monotonic()) >= self._data_plane_at:
            self._data_plane_at, check = now + RECHECK_S, self._kernel.has_unknown_data_plane
            self._has_unknown_data_plane = await asyncio.to_thread(check, self._files.services)

    async def _update_lease(self) -> None:
        status = self._status
        problems = (
            [f"{problem['code']}: {problem['text']}" for problem in status["problems"]]
            if status
            else []
        )
        problems += [text for step, text in self._problems.items() if step != "_update_lease"]
        mirrors = (self._services, self._slices, self._pods, self._secret, self._node)
        if unreadable := [text for each in mirrors if each for text in each.unreadable.values()]:
            problems.append(abbreviate_list(unreadable, 1))
        if skipped := [selected for selected in self._selected if selected.obstacle]:
            text = SERVICE_SKIPPED.describe(name=skipped[0], reason=skipped[0].obstacle).text
            if skipped[1:]:
                text += f" (also skipped: {abbreviate_list(skipped[1:])})"
            problems.append(f"{SERVICE_SKIPPED.code}: {text}")
        if self._has_unknown_data_plane:
            problems.append(f"{UNKNOWN_DATA_PLANE.code}: {UNKNOWN_DATA_PLANE.text}")
        await self._reports.update_lease(
            is_ready=status is not None and status["ready"],
            sessions=status["sessions"] if status else 0,
            problems=problems,
        )

    async def _update_events(self) -> None:
        await self._reports.update_events(
            selected for selected in self._selected if selected.obstacle
        )

    async def _leave_if_removed(self) -> bool:
        """Retries, since a wrong "no" leaves the programs attached with no agent to follow."""
        self._is_stopping, is_removed, name = True, False, self._pod.node
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REMOVAL_TIMEOUT_S):
                for failures in itertools.count():
                    try:
                        if await removal.restarts_in_place(self._client, self._pod.name):
                            break
                        leaves, withdraws = await removal.check(self._client, name, self._backends)
                        is_removed |= leaves
                        if withdraws:
                            node = await self._client.get(Node, name)
                            await labels.set_label(self._client, node, False)
                        break
                    except API_ERRORS as error:
                        # An uninstallation may have deleted this pod's permissions already. After
                        # a failure, a 403 proves nothing: kube-apiserver 1.34 sends it at startup.
                        if status_of(error) == FORBIDDEN and not failures:
                            is_removed = True
                            break
                        self._log.warning("API request failed", reason=describe(error))
                        await asyncio.sleep(max(STEP_S, retry_after_s(error)))
        if is_removed:
            self._files.discard()
        return is_removed


async def _is_set_soon(event: asyncio.Event) -> bool:
    """Waits for an event for at most STEP_S."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(STEP_S):
            await event.wait()
    return event.is_set()
