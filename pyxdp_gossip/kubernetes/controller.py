# SPDX-License-Identifier: BSD-2-Clause
"""Runs beside the agent of one node: follows the API, reloads the agent and reports its state."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import os
import threading
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Any, Final, Protocol, Self

from lightkube import ApiError, AsyncClient
from lightkube.models.coordination_v1 import LeaseSpec
from lightkube.models.meta_v1 import ObjectMeta, OwnerReference
from lightkube.resources.apps_v1 import DaemonSet
from lightkube.resources.coordination_v1 import Lease
from lightkube.resources.core_v1 import Node, Secret, Service
from lightkube.resources.discovery_v1 import EndpointSlice
from lightkube.types import PatchType

from pyxdp_gossip.config.key_file import generate_key_line, parse_keys
from pyxdp_gossip.errors import ConfigError, GossipError, HostError
from pyxdp_gossip.kubernetes import desired, labels
from pyxdp_gossip.kubernetes.files import AgentFiles
from pyxdp_gossip.kubernetes.mirror import API_ERRORS, Mirror, describe
from pyxdp_gossip.session import Address

# The name that the Helm chart gives to the DaemonSet, the Service and the Secret.
NAME: Final = "pyxdp-gossip"
KEY_FIELD: Final = "gossip.key"
STEP_S: Final = 1.0  # The agent's state is polled at this interval.
DEBOUNCE_S: Final = 0.1  # Changes that arrive within this time share one reload.
STATUS_INTERVAL_S: Final = 5.0
# The interval at which the Lease is updated while the readiness and the problems stay the same. A
# change of only the session count therefore appears with this delay.
LEASE_INTERVAL_S: Final = 30.0
REMOVAL_TIMEOUT_S: Final = 5.0
UNAUTHORIZED, FORBIDDEN, NOT_FOUND, CONFLICT = 401, 403, 404, 409


class Agent(Protocol):
    """The running agent. Each method may block, and may raise GossipError or RuntimeError."""

    @property
    def is_ready(self) -> bool: ...
    def reload(self) -> dict[str, Any]: ...
    def status(self) -> dict[str, Any]: ...
    def forget(self, host: int) -> None: ...


@dataclass(frozen=True, slots=True)
class Pod:
    """The identity of the agent's pod. `address` is its node's address."""

    name: str
    uid: str
    node: str
    address: Address

    @classmethod
    def from_environment(cls, variables: Mapping[str, str]) -> Self:
        """Reads the variables that the chart sets. Raises HostError if one is missing."""
        try:
            name, uid, node = (variables[one] for one in ("POD_NAME", "POD_UID", "NODE_NAME"))
            return cls(name, uid, node, ip_address(variables["NODE_IP"]))
        except (KeyError, ValueError) as error:
            raise HostError(f"--kubernetes lacks a variable of the chart's pod: {error}") from None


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
        self, client: AsyncClient, pod: Pod, files: AgentFiles, log: Any, *, keep_all: bool
    ) -> None:
        self._client = client
        self._pod = pod
        self._files = files
        self._log = log
        self._keep_all = keep_all
        self._changed = asyncio.Event()
        changed, of_agents = self._changed.set, {"kubernetes.io/service-name": NAME}
        self._services = Mirror(client, Service, changed, log, namespace="*")
        self._slices = Mirror(client, EndpointSlice, changed, log, labels=of_agents)
        self._secret = Mirror(client, Secret, changed, log, fields={"metadata.name": NAME})
        self._node = Mirror(client, Node, lambda: None, log, fields={"metadata.name": pod.node})
        self._is_dirty = True  # Whether the mirrors may differ from the files.
        self._needs_reload = False
        self._reload_error = ""
        self._problems: dict[str, str] = {}  # The controller's own problems, by their source.
        self._status: dict[str, Any] = {}
        self._status_at = self._lease_at = 0.0
        self._in_lease: object = None
        self._is_leaving = False
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="xg-kube", daemon=True)
        self.is_current = threading.Event()
        self.config = files.config
        self.agent: Agent | None = None

    def __enter__(self) -> Self:
        self._thread.start()
        self._task = asyncio.run_coroutine_threadsafe(self._run(), self._loop)
        return self

    def __exit__(self, *_exc: object) -> None:
        self._task.cancel()
        asyncio.run_coroutine_threadsafe(self._client.close(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    def check(self) -> None:
        """Raises the error that has ended the controller's task. Such an error is a bug."""
        if self._task.done():
            self._task.result()

    def leaves_for_good(self) -> bool:
        """Returns whether no new pod will replace this one on the node.

        In that case, this method also removes the key file and the node's label.
        """
        return asyncio.run_coroutine_threadsafe(self._leave_if_removed(), self._loop).result()

    # ---- code that runs in the controller's thread ----

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for mirror in (self._services, self._slices, self._secret, self._node):
                group.create_task(mirror.run())
            group.create_task(self._configure_forever())
            group.create_task(self._report_forever())

    async def _configure_forever(self) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), STEP_S)
                await asyncio.sleep(DEBOUNCE_S)
                self._changed.clear()
                self._is_dirty = True
            for step in (self._update_key, self._write_files, self._reload):
                await self._attempt(step)

    async def _report_forever(self) -> None:
        while True:
            for step in (self._read_status, self._update_label, self._update_lease):
                await self._attempt(step)
            await asyncio.sleep(STEP_S)

    async def _attempt(self, step: Callable[[], Awaitable[None]]) -> None:
        """Runs a step. If it fails, logs the error once and lists it until the step succeeds.

        The listed errors are published as problems in the Lease.
        """
        try:
            await step()
        except (*API_ERRORS, GossipError, RuntimeError) as error:
            if isinstance(error, ApiError) and error.status.code == CONFLICT:
                # The step used an outdated copy of an object. The mirror is about to receive the
                # newer version, and the step then runs again.
                return
            if self._problems.get(step.__name__) != describe(error):
                self._log.warning("Kubernetes step failed", reason=describe(error))
            self._problems[step.__name__] = describe(error)
        else:
            self._problems.pop(step.__name__, None)

    async def _update_key(self) -> None:
        """Takes the key from the Secret. The first agent that finds the Secret empty fills it."""
        secret = self._secret.first
        if secret is None or secret.metadata is None:
            return
        if encoded := (secret.data or {}).get(KEY_FIELD):
            key = base64.b64decode(encoded).decode()
            parse_keys(key, f"the Secret {NAME}")
            self._files.key = key
            return
        key = self._files.key or generate_key_line(os.urandom, 1) + "\n"
        # Several agents may try to fill the Secret at once. The patch names the resource version
        # that was read, so the API server accepts only the first patch.
        patch = {
            "metadata": {"resourceVersion": secret.metadata.resourceVersion},
            "stringData": {KEY_FIELD: key},
        }
        await self._client.patch(Secret, NAME, patch, patch_type=PatchType.MERGE)

    async def _write_files(self) -> None:
        files, services, slices = self._files, self._services.objects, self._slices.objects
        if not (self._is_dirty and files.key) or services is None or slices is None:
            return
        if self._secret.objects is None or self._is_leaving:
            return
        wanted = desired.services_of(services.values(), files.address, keep_all=self._keep_all)
        files.services = desired.within_limit(wanted, set(files.services))
        files.members = desired.members_of(slices.values(), self._pod.address)
        self._needs_reload |= files.write()
        self.is_current.set()
        if len(wanted) > len(files.services):
            raise ConfigError(
                f"the selected Services have {len(wanted):,} addresses and ports, of which only "
                f"{len(files.services):,} are kept"
            )
        self._is_dirty = False

    async def _reload(self) -> None:
        # A failed reload is not retried until the files change again, because every attempt would
        # add an error to the log.
        if self.agent and self._needs_reload:
            self._needs_reload = False
            self._reload_error = (await asyncio.to_thread(self.agent.reload)).get("error", "")
        if self._reload_error:
            raise ConfigError(f"the agent is not reloaded: {self._reload_error}")

    async def _read_status(self) -> None:
        """Reads the agent's status, and makes it forget the dead hosts that have no pod."""
        agent, now = self.agent, time.monotonic()
        if agent is None:
            return
        is_recent = now - self._status_at < STATUS_INTERVAL_S
        if is_recent and agent.is_ready == self._status.get("ready"):
            return
        self._status, self._status_at = await asyncio.to_thread(agent.status), now
        addresses = set(map(str, self._files.members))
        for member in self._status["members"] if self.is_current.is_set() else ():
            if member["state"] in ("dead", "left") and member["address"] not in addresses:
                # The call fails if another agent has already made the POP forget this host.
                with contextlib.suppress(ConfigError):
                    await asyncio.to_thread(agent.forget, member["host"])

    async def _update_label(self) -> None:
        node, status = self._node.first, self._status
        if node is None or self._is_leaving:
            return
        is_ready, is_draining = bool(status.get("ready")), bool(status.get("draining"))
        change = labels.wanted_change(node, is_ready=is_ready, is_draining=is_draining)
        if change is not None:
            await labels.set_label(self._client, node, change)
            self._log.info("node label", is_set=change)

    async def _update_lease(self) -> None:
        """Publishes the agent's status in a Lease object.

        Updates of a Lease are cheap, because far fewer API clients watch Leases than Nodes or Pods.
        """
        status, now, pod = self._status, time.monotonic(), self._pod
        if not status:
            return
        problems = [f"{one['code']}: {one['text']}" for one in status["problems"]]
        problems += [text for step, text in self._problems.items() if step != "_update_lease"]
        state = status["ready"], problems
        if state == self._in_lease and now - self._lease_at < LEASE_INTERVAL_S:
            return
        values = {
            "ready": status["ready"],
            "sessions": status["sessions"],
            "problems": len(problems),
        }
        metadata = ObjectMeta(
            name=pod.node,
            labels={name: str(value).lower() for name, value in values.items()},
            annotations={"problems": "\n".join(problems)},
            ownerReferences=[
                OwnerReference(apiVersion="v1", kind="Pod", name=pod.name, uid=pod.uid)
            ],
        )
        spec = LeaseSpec(holderIdentity=pod.name, renewTime=datetime.now(UTC))
        await self._client.apply(
            Lease(metadata=metadata, spec=spec), field_manager=NAME, force=True
        )
        self._in_lease, self._lease_at = state, now

    async def _leave_if_removed(self) -> bool:
        # API_ERRORS also covers the timeout below, because TimeoutError is an OSError.
        with contextlib.suppress(*API_ERRORS):
            async with asyncio.timeout(REMOVAL_TIMEOUT_S):
                self._is_leaving = await self._is_removed()
                if self._is_leaving:
                    self._files.remove_key()
                    node = await self._client.get(Node, self._pod.node)
                    await labels.set_label(self._client, node, False)
        return self._is_leaving

    async def _is_removed(self) -> bool:
        """Returns whether the DaemonSet is being deleted, or no longer selects this node."""
        try:
            daemon_set: Any = await self._client.get(DaemonSet, NAME)
            node: Any = await self._client.get(Node, self._pod.node)
        except ApiError as error:
            # A refused request also counts as a removal, because an uninstallation may have deleted
            # this pod's permissions already.
            return error.status.code in (UNAUTHORIZED, FORBIDDEN, NOT_FOUND)
        selector = daemon_set.spec.template.spec.nodeSelector or {}
        is_selected = selector.items() <= (node.metadata.labels or {}).items()
        return bool(daemon_set.metadata.deletionTimestamp) or not is_selected
