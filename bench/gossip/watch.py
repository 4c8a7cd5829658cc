# SPDX-License-Identifier: BSD-2-Clause
"""Polls the tables of many hosts, and records when each new session appears in each table."""

from __future__ import annotations

import gc
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from bench.gossip.figures import Row, percentiles
from bench.gossip.opener import NS_PER_MS, Opener
from bench.gossip.pop import HostView

# The most keys that one poll looks up in a table. The rest wait for the next iteration, so that a
# monitor that has fallen behind does not take more CPU time from the agents.
KEYS_PER_POLL: Final = 64
# Once all sessions are accepted, the monitor gives up after this long without progress.
GIVE_UP_NS: Final = 10_000_000_000


@dataclass(slots=True)
class PendingSession:
    """An accepted session that is still missing on `hosts_left` hosts."""

    opener: Opener
    number: int
    key: bytes
    accepted_at: int
    hosts_left: int


@dataclass(slots=True)
class Propagation:
    """The propagation delays that a `TableMonitor` measured.

    Attributes:
        delays: the delay in ms for each pair of session and host.
        last: for each session, the delay in ms until the last host had it.
        begun: for each entry of `last`, the time in ns at which the session was accepted.
        gaps: the times between polls in ms, which limit the precision of the delays.
        missing: the number of pairs of session and host for which the session never appeared.
            The monitor stops waiting when the session closes, or after `GIVE_UP_NS`.
    """

    delays: list[float] = field(default_factory=list)
    last: list[float] = field(default_factory=list)
    begun: list[int] = field(default_factory=list)
    gaps: list[float] = field(default_factory=list)
    missing: int = 0

    def row(self) -> Row:
        """Returns the percentiles of the delays and of the polling interval."""
        gaps = percentiles(self.gaps)
        hosts = {f"host_{name}": value for name, value in percentiles(self.delays).items()}
        exact = {"poll_p50": gaps["p50"], "poll_p99": gaps["p99"]}
        return {**percentiles(self.last), **hosts, **exact, "missing": self.missing}


class TableMonitor:
    """Polls the hosts' tables round-robin for the sessions that the openers create.

    Args:
        views: the tables to poll. A session is not looked up in its owner's table.
        openers: the processes whose sessions are monitored.
        every: only one in `every` sessions is monitored, which keeps the monitor's CPU use low.
        pause_s: the pause after each pass over all tables. It must be positive, or the monitor
            would occupy a whole core.
    """

    def __init__(
        self, views: Iterable[HostView], openers: Iterable[Opener], every: int, pause_s: float
    ) -> None:
        self.seen = Propagation()
        self._openers = list(openers)
        self._every = every
        self._pause_s = pause_s
        self._next = [0] * len(self._openers)
        self._waiting: list[tuple[HostView, list[PendingSession]]] = [(view, []) for view in views]

    def _queue_accepted(self) -> bool:
        """Queues the newly accepted sessions, and returns whether all openers have finished."""
        done = True
        for which, opener in enumerate(self._openers):
            opened, number = opener.opened, self._next[which]
            while number < opened:
                self._await(opener, number)
                number += self._every
            self._next[which] = number
            done = done and opened == opener.count
        return done

    def _await(self, opener: Opener, number: int) -> None:
        others = [waiting for view, waiting in self._waiting if view.host != opener.host]
        awaited = PendingSession(
            opener, number, opener.key(number), opener.accepted_at(number), len(others)
        )
        for waiting in others:
            waiting.append(awaited)

    def _poll(self, view: HostView, waiting: list[PendingSession]) -> None:
        """Looks up pending sessions in a host's table, and requeues the ones that are absent."""
        polled = waiting[:KEYS_PER_POLL]
        if not polled:
            return
        found = view.table.find_burst(b"".join(probe.key for probe in polled))
        now = time.monotonic_ns()
        absent: list[PendingSession] = []
        for probe, owner in zip(polled, found, strict=True):
            if owner == probe.opener.host:
                self._record_hit(probe, now)
            elif probe.opener.has_closed(probe.number):
                self.seen.missing += 1
            else:
                absent.append(probe)
        waiting[:] = waiting[KEYS_PER_POLL:] + absent

    def _record_hit(self, pending: PendingSession, now: int) -> None:
        delay = (now - pending.accepted_at) / NS_PER_MS
        self.seen.delays.append(delay)
        pending.hosts_left -= 1
        if pending.hosts_left == 0:
            self.seen.last.append(delay)
            self.seen.begun.append(pending.accepted_at)

    def run(self) -> Propagation:
        """Polls until every host has every session, or until progress stops."""
        gc.disable()  # A garbage collection would delay a poll.
        try:
            self._run()
        finally:
            gc.enable()
        self.seen.missing += sum(len(waiting) for _, waiting in self._waiting)
        return self.seen

    def _run(self) -> None:
        got, quiet_since = 0, time.monotonic_ns()
        polled_at = quiet_since
        while True:
            done = self._queue_accepted()
            for view, waiting in self._waiting:
                self._poll(view, waiting)
            now = time.monotonic_ns()
            self.seen.gaps.append((now - polled_at) / NS_PER_MS)
            polled_at = now
            if done and not any(waiting for _, waiting in self._waiting):
                return
            if len(self.seen.delays) != got or not done:
                got, quiet_since = len(self.seen.delays), now
            elif now - quiet_since > GIVE_UP_NS:
                return
            for opener in self._openers:
                opener.check()
            time.sleep(self._pause_s)
