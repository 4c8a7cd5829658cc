# SPDX-License-Identifier: BSD-2-Clause
"""Reads the kernel's sockets again when needed, and spreads that work over many iterations."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from typing import Final

from pyxdp_gossip._native import OwnershipLog
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.sessions.close_poller import SocketPoller
from pyxdp_gossip.agent.sessions.nat import NatTracker
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

STEP_NS: Final = 10 * NS_PER_MS
"""The time after which a resync pauses, so that the agent reads its events and sends heartbeats."""
# The minimum time between two resyncs. Without this limit, a storm of TCP resets that overflows the
# ring would cause a storm of resyncs.
INTERVAL_NS: Final = NS_PER_S
# The pause after a resync is at least this many times its duration, so resyncs use at most a tenth
# of the agent's time.
PAUSE_FACTOR: Final = 10
CLOSES_PER_STEP: Final = 32_768  # Announcing this many closes takes a few milliseconds.


class Resync:
    """Runs one resync at a time. Times are in ns of CLOCK_MONOTONIC.

    Args:
        steps: starts a resync. Its result yields the records of each step, none of which takes
            long, and may raise HostError.
        losses: returns a count that rises whenever a session may have been missed.
    """

    def __init__(self, steps: Callable[[int], Iterator[bytes]], losses: Callable[[], int]) -> None:
        self._begin_steps = steps
        self._losses = losses
        self._losses_seen: int | None = losses()
        self._steps: Iterator[bytes] | None = None
        self._started_at = self._allowed_at = 0

    @property
    def is_running(self) -> bool:
        """Whether `advance` has work to do."""
        return self._steps is not None

    def request(self) -> None:
        """Makes `start_if_due` start a resync, even if nothing was lost."""
        self._losses_seen = None

    def start_if_due(self, now: int) -> None:
        """Starts a resync if one is needed, and the pause after the last one is over."""
        if not self.is_running and now >= self._allowed_at and self._losses() != self._losses_seen:
            self.start(now)

    def start(self, now: int) -> None:
        """Starts a resync at once. It replaces one that is running."""
        self._losses_seen, self._started_at = self._losses(), now
        self._steps = self._begin_steps(now)

    def run(self, now: int) -> bytes:
        """Runs a whole resync without a pause, and returns its records. It raises as `advance`."""
        self.start(now)
        parts: list[bytes] = []
        while self.is_running:
            parts += self.advance()
        return b"".join(parts)

    def advance(self) -> Iterator[bytes]:
        """Yields the records of the next steps, for about STEP_NS.

        Raises:
            HostError: the kernel refused a query. `start_if_due` then starts again.
        """
        pause_at = time.monotonic_ns() + STEP_NS
        while self._steps is not None and time.monotonic_ns() < pause_at:
            try:
                records = next(self._steps, None)
            except (HostError, OSError):
                self._steps = None
                self.request()
                raise
            if records is None:
                self._finish()
            elif records:
                yield records

    def _finish(self) -> None:
        now = time.monotonic_ns()
        self._steps = None
        self._allowed_at = now + max(INTERVAL_NS, PAUSE_FACTOR * (now - self._started_at))


class Reconciler:
    """Provides the steps of a resync.

    Args:
        ownership: the log of the sessions that this host has announced.

    Attributes:
        udp_slots: the slots of the UDP services, which a resync leaves alone. The caller sets it.
    """

    def __init__(
        self, dataplane: Dataplane, ownership: OwnershipLog, sockets: SocketPoller, nat: NatTracker
    ) -> None:
        self._dataplane = dataplane
        self._ownership = ownership
        self._sockets = sockets
        self._nat = nat
        self.udp_slots: Collection[int] = ()

    def steps(self, now: int) -> Iterator[bytes]:
        """Reads the sockets and conntrack, and yields events that make the tables match them."""
        ownership = self._ownership
        ownership.begin_reconcile(self.udp_slots)
        for records in self._dataplane.reports.read_sockets():
            self._sockets.add_unreported(records)
            yield ownership.reconcile_sockets(records)
        for records in self._nat.read_all(now):
            yield ownership.reconcile_sockets(records)
        while closes := ownership.reconcile_stale(CLOSES_PER_STEP, now):
            yield closes
