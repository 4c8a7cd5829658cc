# SPDX-License-Identifier: BSD-2-Clause
"""Runs the agents' event loops on a virtual clock."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial

from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.gossip.events import (
    FlushNow,
    Misses,
    OutgoingEvent,
    ProbeWanted,
    ResetWanted,
    SocketEvents,
    SocketQueryWanted,
)
from pyxdp_gossip.gossip.state.batch_window import MISSING_MAX
from pyxdp_gossip.gossip.state.outbox import WAITING_MAX
from pyxdp_gossip.sim.core import SimulatedCore
from pyxdp_gossip.sim.host import MS, Host, name_of

GOSSIP_PORT = 7946
# The delay from new input to the agent's iteration that handles it, together with all input that
# arrives meanwhile. A busy agent runs one iteration per `Timing.flush_interval_ms`, which has this
# value.
ITERATION_NS = MS
BOUNDS_CHECK_ITERATIONS = 16  # An agent's memory bounds are checked once in this many iterations.
VIOLATIONS_MAX = 20
RING_EVENTS: tuple[Callable[[bytes], SocketEvents | Misses], ...] = (
    SocketEvents,
    Misses,
    partial(Misses, are_repeated=True),
)
DATAGRAM_COST_NS = 15_000
EVENT_COSTS_NS: Mapping[type, int] = {
    ProbeWanted: 100_000,
    SocketQueryWanted: 200_000,
    ResetWanted: 500_000,
}
"""The CPU time in ns that an agent spends on each type of event from its core.

These costs and `DATAGRAM_COST_NS` were measured on an EPYC CPU, while an agent handled 25,000
clients of a dead host. The costs make an overloaded agent start its next iteration late.
"""


class VirtualAgents:
    """Runs gossip cores as the agent's loop does, on a clock that jumps to the next action.

    A subclass handles the cores' output in `on_event` and `send`. `Simulation` models a random
    network, and the unit tests' `ScriptedPop` follows the test's script.
    """

    def __init__(self, timing: Timing) -> None:
        self.timing = timing
        self.now = 0
        self.starts = 0  # The number of agent starts, from which each incarnation is derived.
        self.violations: list[str] = []
        self.counts: Counter[str] = Counter()
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._sequence = 0

    def on_event(self, host: Host, core: SimulatedCore, event: OutgoingEvent) -> None:
        """Handles an event that an agent's core emitted."""
        raise NotImplementedError  # Each subclass implements this method.

    def send(self, source: Host, destination: tuple[str, int] | None, data: bytes) -> None:
        """Sends an agent's datagram. A `destination` of None means the multicast group."""
        raise NotImplementedError  # Each subclass implements this method.

    def violated(self, what: str) -> None:
        """Records the violation of an invariant."""
        self.violations.append(f"{self.now / MS:.3f} ms: {what}")

    def at(self, time: int, action: Callable[[], None]) -> None:
        """Schedules an action at a virtual time in ns."""
        self._sequence += 1
        heapq.heappush(self._heap, (time, self._sequence, action))

    def run_until(self, end: int) -> None:
        """Advances the clock to `end`. Runs no more actions after VIOLATIONS_MAX violations."""
        while self._heap and self._heap[0][0] <= end and len(self.violations) < VIOLATIONS_MAX:
            self.now, _, action = heapq.heappop(self._heap)
            self.counts["steps"] += 1
            action()
        self.now = max(self.now, end)

    def wake(self, host: Host, time: int) -> None:
        """Schedules an iteration of an agent at `time`, or as soon afterwards as the agent is idle.

        Does nothing if an earlier iteration is already scheduled.
        """
        time = max(time, host.busy_until)
        if host.next_iteration_at is None or host.next_iteration_at > time:
            host.next_iteration_at = time
            self.at(time, partial(self._iterate, host, time))

    def _iterate(self, host: Host, time: int) -> None:
        if host.next_iteration_at != time:
            return  # An earlier iteration replaced this one.
        host.next_iteration_at = None
        if not host.runs:
            return
        host.busy_until = self.now
        host.heartbeat_at = self.now
        core = host.core
        assert core is not None
        self._read(host, core)
        if host.has_urgent_wakeup:
            host.has_urgent_wakeup = False
            core.handle_event(FlushNow(), self.now)
        if host.timer_at <= self.now:
            core.handle_timer(self.now)
        self.drain_core(host, core)
        host.coalesce_until = self.now + self.timing.rest_ms * MS
        host.iterations += 1
        if host.iterations % BOUNDS_CHECK_ITERATIONS == 0:
            self._check_bounds(host)
        timer = core.next_timer()
        if timer is not None:
            host.timer_at = timer
            self.wake(host, max(timer, self.now + ITERATION_NS // 4))

    def _read(self, host: Host, core: SimulatedCore) -> None:
        for ring, event in zip(
            (host.ring, host.misses, host.retransmits), RING_EVENTS, strict=True
        ):
            if ring:
                core.handle_event(event(b"".join(row.pack() for row in ring)), self.now)
                ring.clear()
        inbox, host.inbox = host.inbox, []
        self.counts["deliveries"] += len(inbox)
        host.busy_until += len(inbox) * DATAGRAM_COST_NS
        core.receive_datagrams(
            [(data, (name_of(source), GOSSIP_PORT)) for data, source in inbox], self.now
        )

    def drain_core(self, host: Host, core: SimulatedCore) -> None:
        """Handles a core's events and sends its datagrams, until the core produces no more."""
        while True:
            while (event := core.next_event()) is not None:
                host.busy_until += EVENT_COSTS_NS.get(type(event), 0)
                self.on_event(host, core, event)
            datagrams = core.datagrams_to_send(self.now)
            for destination, data in datagrams:
                self.send(host, destination, data)
            if not datagrams:
                return

    def _check_bounds(self, host: Host) -> None:
        core = host.core
        assert core is not None
        if core.datagrams_waiting > WAITING_MAX:
            self.violated(f"host {host.id} buffers more than {WAITING_MAX} datagrams")
        if core.batches_missing > MISSING_MAX:
            self.violated(f"host {host.id} is missing more than {MISSING_MAX} batches")
