# SPDX-License-Identifier: BSD-2-Clause
"""Removes the sessions that a member left out of a repair, and those of removed services.

Only a scan of the tables can find them. One scan serves all repairs that ended before it began, and
it runs in short steps.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from pyxdp_gossip.gossip.state.batch_window import BatchWindow
from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.units import NS_PER_MS

# A step takes about a millisecond. So a scan uses a fifth of a core, and takes about a second in
# the table for 20 million sessions.
STEPS_PER_TICK: Final = 4
TICK_NS: Final = 20 * NS_PER_MS


class Repair(NamedTuple):
    """A member has resent the buckets of `bitmap`, as of `position` in the log `batches`."""

    member: Member
    batches: BatchWindow
    bitmap: bytes
    position: int


class Pruner:
    """Runs one scan at a time."""

    def __init__(self, context: Context) -> None:
        self._log = context.log
        self._counters = context.counters
        self._waiting: dict[int, Repair] = {}
        self._scanning: dict[int, Repair] = {}
        self._removed: set[int] = set()  # The slots of removed services that may have entries.
        self._has_dropped = False  # Whether this scan has found such entries.
        self._family, self._cursor = 4, 0
        self._tick_at = 0

    def add(self, member: Member, bitmap: bytes, position: int) -> None:
        """Schedules the removal of a member's older entries in the buckets of `bitmap`."""
        self._waiting[member.host] = Repair(member, member.batches, bitmap, position)

    def cancel(self, member: Member) -> None:
        """Drops a member's repair, because its digest shows that nothing is left to remove."""
        self._waiting.pop(member.host, None)
        self._scanning.pop(member.host, None)

    def drop_services(self, slots: Iterable[int]) -> None:
        """Schedules the removal of all members' entries of these services, before any repair."""
        self._removed.update(slots)
        self._family, self._cursor = 4, 0

    def vacate(self, slots: Iterable[int]) -> None:
        """Finishes that removal at once if one of its slots is about to get another service."""
        if not self._removed.isdisjoint(slots):
            while self._removed:
                self._drop_step()

    def is_pending(self, member: Member) -> bool:
        """Returns whether a scan has yet to remove entries that may be this member's."""
        return bool(self._removed) or member.host in self._waiting or member.host in self._scanning

    def next_timer(self) -> int | None:
        """Returns when the next steps are due, in ns."""
        return self._tick_at if self._waiting or self._scanning or self._removed else None

    def handle_timer(self, now: int) -> None:
        """Does the next steps of the scan, or begins a scan."""
        if self.next_timer() is None or now < self._tick_at:
            return
        self._tick_at = now + TICK_NS
        if not (self._scanning or self._removed):
            self._scanning, self._waiting = self._waiting, {}
            self._family, self._cursor = 4, 0
        for host, repair in list(self._scanning.items()):
            # A position means nothing in the log that follows a restart or a death.
            if repair.member.batches is not repair.batches:
                del self._scanning[host]
        for _ in range(STEPS_PER_TICK):
            if self._removed:
                self._drop_step()
            elif self._scanning:
                self._prune_step()

    def _prune_step(self) -> None:
        repairs = {host: (row.bitmap, row.position) for host, row in self._scanning.items()}
        closed, cursor = self._log._prune_step(repairs, self._family, self._cursor)
        self._counters.add("entries_pruned", closed)
        if self._advance(cursor):
            self._scanning = {}

    def _drop_step(self) -> None:
        """Scans again until nothing is found, because entries may move behind the cursor."""
        dropped, cursor = self._log._drop_step(self._removed, self._family, self._cursor)
        self._has_dropped |= dropped > 0
        if self._advance(cursor):
            if not self._has_dropped:
                self._removed.clear()
            self._has_dropped = False

    def _advance(self, cursor: int | None) -> bool:
        """Takes a step's cursor, and returns whether the scan has passed both tables."""
        if cursor is not None:
            self._cursor = cursor
            return False
        self._family, self._cursor = 6 if self._family == 4 else 4, 0
        return self._family == 4
