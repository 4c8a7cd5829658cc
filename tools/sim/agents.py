# SPDX-License-Identifier: BSD-2-Clause
"""Runs the agents' event loops on a virtual clock."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable
from functools import partial

from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.gossip.events import FlushNow, Misses, OutgoingEvent, SocketEvents
from pyxdp_gossip.gossip.state.batch_window import MISSING_MAX
from pyxdp_gossip.gossip.state.outbox import WAITING_MAX, Destination
from tools.sim import costs
from tools.sim.core import SimulatedCore
from tools.sim.host import MS, Host, name_of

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
    partial(Misses, are_repeated=True),
)
DATAGRAMS_PER_ITERATION = 256  # The real agent reads this many, and then runs its timers.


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
        if host.busy_until > self.now:
            self.wake(host, self.now)
            return
        host.heartbeat_at = self.now
        core = host.core
        assert core is not None
        host.cpu.used_ns += costs.ITERATION_COST_NS
        self._read(host, core)
        self._after_work(host, partial(self._end_iteration, host, core))
        if host.inbox:
            self.wake(host, self.now)

    def _after_work(self, host: Host, action: Callable[[], None]) -> None:
        """Runs an action when the agent has done the work that it has been charged for.

        Brief work delays only the next iteration, which saves most steps of a simulation.
        """
        host.busy_until = max(host.busy_until, self.now) + host.cpu.pop_duration_ns()
        if host.busy_until - self.now <= ITERATION_NS:
            action()
        else:
            self.at(host.busy_until, action)

    def _end_iteration(self, host: Host, core: SimulatedCore) -> None:
        if not host.runs or host.core is not core:
            return
        while host.replies:
            core.handle_event(host.replies.popleft(), self.now)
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
            (host.ring, host.misses, host.retransmits, host.delegated), RING_EVENTS, strict=True
        ):
            if ring:
                core.handle_event(event(b"".join(row.pack() for row in ring)), self.now)
                host.cpu.used_ns += len(ring) * costs.RECORD_COST_NS
                ring.clear()
        inbox = host.inbox[:DATAGRAMS_PER_ITERATION]
        del host.inbox[:DATAGRAMS_PER_ITERATION]
        self.counts["deliveries"] += len(inbox)
        host.cpu.used_ns += sum([costs.datagram_cost_ns(data) for data, _, _ in inbox])
        core.receive_datagrams(
            [(data, (name_of(source), GOSSIP_PORT)) for data, source, _ in inbox],
            self.now,
            [name_of(source) for _, source, is_multicast in inbox if is_multicast],
        )

    def drain_core(self, host: Host, core: SimulatedCore) -> None:
        """Handles a core's events, and sends one burst of its datagrams."""
        while (event := core.next_event()) is not None:
            host.cpu.used_ns += costs.EVENT_COSTS_NS.get(type(event), 0)
            self.on_event(host, core, event)
        datagrams = core.datagrams_to_send(self.now)
        host.cpu.used_ns += sum([costs.datagram_cost_ns(data) for _, data in datagrams])
        self._after_work(host, partial(self._send_all, host, datagrams))

    def _send_all(self, host: Host, datagrams: list[tuple[Destination, bytes]]) -> None:
        for destination, data in datagrams:
            self.send(host, destination, data)

    def _check_bounds(self, host: Host) -> None:
        core = host.core
        assert core is not None
        if core.datagrams_waiting > WAITING_MAX:
            self.violated(f"host {host.id} buffers more than {WAITING_MAX} datagrams")
        if core.batches_missing > MISSING_MAX:
            self.violated(f"host {host.id} is missing more than {MISSING_MAX} batches")
