# SPDX-License-Identifier: BSD-2-Clause
"""Runs the services' health checks in a separate thread.

The agent's thread only reads `results`, so an unresponsive proxy does not delay the gossip.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from functools import partial
from typing import Final

from pyxdp_gossip.agent.announce.checks.health_check import REFUSED, run_check
from pyxdp_gossip.agent.announce.checks.rise_fall import RiseFall
from pyxdp_gossip.agent.announce.checks.shared_checks import SharedChecks
from pyxdp_gossip.agent.announce.facts import CheckResult
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.config.announce import AnnounceConfig, Target
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.dnat_target import DnatTargets
from pyxdp_gossip.session import Service, Session

# The longest time between two calls of `Checker._act`.
ACT_INTERVAL_S: Final = 1.0
# The interval at which the listeners and addresses are read again, to decide which targets can
# share a health check.
PLAN_INTERVAL_S: Final = 5.0
# The interval between a target's first checks, as long as they pass. It is short, so that a healthy
# proxy is announced soon after the start.
INITIAL_INTERVAL_S: Final = 0.1
# How long `stop()` waits for the thread. The thread should end at once, because it blocks only on
# sockets and `stop()` wakes it.
JOIN_TIMEOUT_S: Final = 5.0
JOIN_STEP_S: Final = 0.05


class Checker:
    """Checks the health of the services until `stop()`.

    Args:
        vrf: The index of the VRF device that has the VIPs, or 0 without a VRF.
        log: The agent's logger, from `log_of()`.
        previous: The checker that this one replaces, and whose results it continues.
        uplinks: The interfaces on which the clients' packets arrive, for the DNAT rules.

    Attributes:
        targets: The target of each service that has a check.
        results: Has an entry for each service that has a check. It is replaced as a whole when a
            result changes, so any thread may read it.
    """

    def __init__(
        self,
        config: AnnounceConfig,
        services: Sequence[Service],
        vrf: int,
        log: Logger,
        previous: Checker | None = None,
        uplinks: Sequence[str] = (),
    ) -> None:
        self.config = config
        self._vrf = vrf
        self._log = log
        self.targets = {
            service: target for service in services if (target := config.target(service))
        }
        # Targets that share a check also share one `RiseFall`.
        self._target_health = {
            target: RiseFall(config.rise, config.fall, config.hold_down_s)
            for target in self.targets.values()
        }
        self._shared = SharedChecks(list(self._target_health), vrf)
        self._dnat = DnatTargets(uplinks)
        self._has_passed_directly: set[Target] = set()
        self._plan: dict[Target, Target] = {}
        self._last: dict[Target, CheckResult] = {}
        if previous:
            self._last = {
                previous.targets[service]: last for service, last in previous.results.items()
            }
            for target in self._target_health.keys() & previous._target_health.keys():
                self._target_health[target].resume(previous._target_health[target])
        # The client ends of each target's last two checks. The earlier one may still be closing.
        self._clients = {target: deque[tuple[str, int]](maxlen=2) for target in self._target_health}
        self._must_recheck = False
        self.results: Mapping[Service, CheckResult] = {}
        self._publish()
        self._loop = asyncio.new_event_loop()
        self._changed = asyncio.Event()
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="pyxdp-gossip-announce", daemon=True)
        self._thread.start()

    # ---- called by the agent's thread ----

    def check_thread(self) -> None:
        """Checks that the checker's thread still runs.

        Raises:
            RuntimeError: The checker's thread has failed. The agent then exits, and its next
                start takes over the routes.
        """
        if not self._thread.is_alive():
            raise RuntimeError("the health check thread has stopped")

    def recheck(self) -> None:
        """Checks the failing targets again as if they were new, without a hold-down."""
        self._must_recheck = True
        self._wake()

    def sessions(self) -> set[Session]:
        """Returns the connections of the latest checks, which may still be open."""
        return {
            Session.tcp(client, Service(target.address, target.port, "tcp"))
            for target, clients in self._clients.items()
            for client in tuple(clients)
        }

    def stop(self, pause: Callable[[], None] = lambda: None) -> None:
        """Stops the health checks. It is safe to call this more than once.

        Args:
            pause: Is called repeatedly during the wait, as thousands of checks take long to cancel.
        """
        if not self._is_closed:
            self._is_closed = True
            with contextlib.suppress(RuntimeError):
                self._wake()
            deadline = time.monotonic() + JOIN_TIMEOUT_S
            while self._thread.is_alive() and time.monotonic() < deadline:
                self._thread.join(JOIN_STEP_S)
                pause()

    def _wake(self) -> None:
        self._loop.call_soon_threadsafe(self._changed.set)

    # ---- run by the checker's thread ----

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            while not self._is_closed:
                try:
                    runner.run(self._supervise())
                except Exception as error:  # The routes stay, and the agent keeps running.
                    self._log.error("announcing failed, and begins again", reason=repr(error))
                    time.sleep(ACT_INTERVAL_S)

    async def _supervise(self) -> None:
        checks: dict[Target, asyncio.Task[None]] = {}
        plan_at = 0.0
        async with asyncio.TaskGroup() as group:
            watch = group.create_task(self._watch())
            while not self._is_closed:
                self._changed.clear()
                if self._must_recheck:
                    self._must_recheck, plan_at = False, 0.0
                    self._forget_failures(checks)
                if time.monotonic() >= plan_at:
                    plan_at = time.monotonic() + PLAN_INTERVAL_S
                    self._update_checks(group, checks)
                self._publish()
                self._act()
                try:
                    async with asyncio.timeout(ACT_INTERVAL_S):
                        await self._changed.wait()
                except TimeoutError:
                    continue
            for task in (watch, *checks.values()):
                task.cancel()

    def _forget_failures(self, checks: dict[Target, asyncio.Task[None]]) -> None:
        config = self.config
        for target in list(checks):
            if self._target_health[target].failure or not self._target_health[target].is_up:
                checks.pop(target).cancel()
                self._target_health[target] = RiseFall(config.rise, config.fall, config.hold_down_s)

    def _update_checks(
        self, group: asyncio.TaskGroup, checks: dict[Target, asyncio.Task[None]]
    ) -> None:
        """Starts and stops checks, so that `checks` has a task for each target to be checked."""
        try:
            self._plan = self._shared.plan()
        except HostError:  # The kernel has no inet_diag, or is short of memory.
            self._plan = self._plan or {target: target for target in self._target_health}
        wanted = dict.fromkeys(self._plan.values())
        for target in [target for target in checks if target not in wanted]:
            checks.pop(target).cancel()
        stagger_s = min(self.config.interval_s / max(1, len(wanted)), INITIAL_INTERVAL_S)
        for number, target in enumerate([target for target in wanted if target not in checks]):
            # A target that has shared a check so far continues from that check's result.
            health = self._target_health[target] = copy(self._target_health[target])
            monitor = self._monitor_target(target, health, number * stagger_s)
            checks[target] = group.create_task(monitor)
        self._last = {service: self._result(service) for service in self._plan}
        self._target_health = {
            service: self._target_health[by] for service, by in self._plan.items()
        }

    async def _monitor_target(self, target: Target, health: RiseFall, delay_s: float) -> None:
        """Checks one target periodically."""
        await asyncio.sleep(delay_s)
        while True:
            started_at = time.monotonic()
            await self._check_target(target, health)
            is_first = health.is_up is None and not health.failure
            remaining_s = started_at + self.config.interval_s - time.monotonic()
            await asyncio.sleep(INITIAL_INTERVAL_S if is_first else remaining_s)

    async def _check_target(self, target: Target, health: RiseFall) -> None:
        on_connect = self._clients[target].append
        check = partial(run_check, target, self.config.interval_s, self._vrf, on_connect)
        failure = await check()
        if failure == "":
            self._has_passed_directly.add(target)
        # This host's own connections skip a rule that is only in a prerouting chain. Where they
        # are known to reach the proxy, a second timeout would only delay the result.
        elif failure and (failure.endswith(REFUSED) or target not in self._has_passed_directly):
            service = Service(target.address, target.port, "tcp")
            if service in self.targets and (behind := self._dnat.target(service)):
                failure = await check(behind)
        if failure is None:
            return
        health.record(failure, time.monotonic())
        result = CheckResult(not failure, health.is_up, health.reason, failure.endswith(REFUSED))
        if result != self._last.get(target):
            self._last[target] = result
            self._changed.set()

    def _result(self, target: Target) -> CheckResult:
        shared = self._last.get(self._plan.get(target, target), CheckResult())
        return self._last.get(target, shared) if shared.has_passed is None else shared

    def _publish(self) -> None:
        results = {service: self._result(target) for service, target in self.targets.items()}
        if results != self.results:
            self.results = results

    async def _watch(self) -> None:
        """Lets a subclass wait for its own reasons to wake this thread."""

    def _act(self) -> None:
        """Lets a subclass do its own work in this thread, after each wake-up."""
