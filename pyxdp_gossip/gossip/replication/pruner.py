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


class Scan:
    """A place in the two tables."""

    def __init__(self) -> None:
        self.family, self.cursor = 4, 0

    def advance(self, cursor: int | None) -> bool:
        """Takes a step's cursor. Returns True, and starts again, after the end of both tables."""
        self.cursor = cursor or 0
        if cursor is None:
            self.family = 6 if self.family == 4 else 4
        return cursor is None and self.family == 4


class ServiceRemoval:
    """Removes all members' entries of some services.

    It scans until a whole pass finds nothing, because entries may move behind the cursor.

    Attributes:
        slots: the removed services that may still have entries.
        spoils_digests: whether such entries are likely to be the reason for a differing digest.
    """

    def __init__(self, context: Context) -> None:
        self._log = context.log
        self._scan = Scan()
        self._needs_another_pass = False
        self.slots: set[int] = set()
        self.spoils_digests = False

    def add(self, slots: Iterable[int]) -> None:
        """Adds services. A running pass goes on, so that frequent removals do not stop repairs."""
        self.spoils_digests |= not self.slots
        self._needs_another_pass = True
        self.slots.update(slots)

    def vacate(self, slots: Iterable[int]) -> None:
        """Finishes the removal at once if one of its slots is about to get another service."""
        if not self.slots.isdisjoint(slots):
            while self.slots:
                self.step()

    def step(self) -> None:
        """Scans the next part of the tables."""
        dropped, cursor = self._log._drop_step(self.slots, self._scan.family, self._scan.cursor)
        if dropped:
            self.spoils_digests = self._needs_another_pass = True
        if self._scan.advance(cursor):
            if not self._needs_another_pass:
                self.slots.clear()
            self.spoils_digests = self._needs_another_pass = False


class Pruner:
    """Runs one scan at a time for the repairs, and the steps of `removal` beside it."""

    def __init__(self, context: Context) -> None:
        self._log = context.log
        self._counters = context.counters
        self._waiting: dict[int, Repair] = {}
        self._scanning: dict[int, Repair] = {}
        self._scan = Scan()
        self._tick_at = 0
        self.removal = ServiceRemoval(context)

    def add(self, member: Member, bitmap: bytes, position: int) -> None:
        """Schedules the removal of a member's older entries in the buckets of `bitmap`."""
        self._waiting[member.host] = Repair(member, member.batches, bitmap, position)

    def cancel(self, member: Member) -> None:
        """Drops a member's repair, because its digest shows that nothing is left to remove."""
        self._waiting.pop(member.host, None)
        self._scanning.pop(member.host, None)

    def is_pending(self, member: Member) -> bool:
        """Returns whether a scan has yet to remove entries that may be this member's."""
        host = member.host
        return host in self._waiting or host in self._scanning or self.removal.spoils_digests

    def next_timer(self) -> int | None:
        """Returns when the next steps are due, in ns."""
        return self._tick_at if self._waiting or self._scanning or self.removal.slots else None

    def handle_timer(self, now: int) -> None:
        """Does the next steps of the scan, or begins a scan."""
        if self.next_timer() is None or now < self._tick_at:
            return
        self._tick_at = now + TICK_NS
        if not self._scanning:
            self._scanning, self._waiting = self._waiting, {}
            self._scan = Scan()
        for host, repair in list(self._scanning.items()):
            # A position means nothing in the log that follows a restart or a death.
            if repair.member.batches is not repair.batches:
                del self._scanning[host]
        for _ in range(STEPS_PER_TICK):
            if self._scanning:
                self._step()
            if self.removal.slots:
                self.removal.step()

    def _step(self) -> None:
        repairs = {host: (row.bitmap, row.position) for host, row in self._scanning.items()}
        closed, cursor = self._log._prune_step(repairs, self._scan.family, self._scan.cursor)
        self._counters.add("entries_pruned", closed)
        if self._scan.advance(cursor):
            self._scanning = {}
