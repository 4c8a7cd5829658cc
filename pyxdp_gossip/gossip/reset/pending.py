# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the owner checks that are in progress, and schedules their queries."""

from __future__ import annotations

import heapq
from collections import defaultdict, deque
from collections.abc import Iterator, Mapping
from typing import Final

from pyxdp_gossip._native import LINGER, SessionTable
from pyxdp_gossip.event_records import EventRecord
from pyxdp_gossip.gossip.reset.owner_check import RETRY_FIRST_NS, CheckState, OwnerCheck
from pyxdp_gossip.gossip.reset.socket_queries import SocketQueries
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable

QUERIES_IN_FLIGHT_MAX: Final = 64
"""The most queries in flight to one owner. Further queries are queued, and each reply lets one of
them be sent. Queries for a few clients are enough to find out whether an owner replies at all."""


class PendingChecks:
    """The checks in progress, by session key, with the time and the hosts of each one's next query.

    Args:
        tables: maps the IP version (4 or 6) to its session table.
    """

    def __init__(
        self,
        members: MemberTable,
        tables: Mapping[int, SessionTable],
        queries: SocketQueries,
    ) -> None:
        self._grace = members.grace
        self._members = members
        self.tables = tables
        self._queries = queries
        self.checks: dict[bytes, OwnerCheck] = {}
        self.unowned: set[bytes] = set()  # The keys of the checks in state NO_OWNER.
        self._due: list[tuple[int, bytes]] = []  # A heap of (time of the next query, session key).
        # Maps each owner to the sessions whose queries are queued, because `QUERIES_IN_FLIGHT_MAX`
        # queries to that owner are already in flight.
        self._queued: defaultdict[int, deque[bytes]] = defaultdict(deque)

    def others(self) -> list[Member]:
        """Returns the hosts that may own a session, and to which a stray can be tunnelled."""
        return [member for member in self._members if member.state.active and member.has_tunnel]

    def owner(self, packet: EventRecord) -> Member | None:
        """Returns the session's owner according to the table, or None if it is unreachable.

        Also returns None if the entry is missing, or lingers after its session has closed.
        """
        entry = self.tables[packet.family].get(packet.key)
        if entry is None or entry.flags & LINGER:
            return None
        member = self._members.get(entry.owner)
        return member if member is not None and not member.is_unreachable else None

    def drop(self, key: bytes) -> None:
        """Ends a session's check, if it has one."""
        self.checks.pop(key, None)
        self.unowned.discard(key)

    def drop_failed_hosts_clients(self) -> None:
        """Drops the checks for a failed host's clients.

        The XDP program handles these clients. If one of them still needs a query, the program
        reports a new miss. A check stays if its client was making progress, because such a client
        may send nothing more.
        """
        for key in list(self.unowned):
            check = self.checks[key]
            if not check.is_served and self.tables[check.packet.family].fate_of(key):
                self.drop(key)

    def resume_after_stall(self, now: int) -> None:
        """Extends the grace periods after a stall, so that each check gets one more query."""
        latest = now - self._grace.length_ns + 2 * RETRY_FIRST_NS
        for check in self.checks.values():
            check.since = max(check.since, latest)

    def schedule_query(self, check: OwnerCheck, due: int) -> None:
        """Sets the time of a check's next query, in place of any earlier setting."""
        check.due = due
        heapq.heappush(self._due, (due, check.packet.key))

    def schedule_retry(self, check: OwnerCheck, now: int) -> None:
        """Schedules a retry with exponential backoff, or sooner if a grace period ends first."""
        ends = [self._grace.ends_at(check.since)]
        if check.state is CheckState.NO_OWNER:
            unreachable_at = max(
                (member.reached_at for member in self._members if member.is_cut_off), default=0
            )
            ends += [self._members.settled_at, self._grace.ends_at(unreachable_at)]
        self.schedule_query(
            check, min([now + check.retry_ns, *(time for time in ends if time > now)])
        )
        check.retry_ns = min(2 * check.retry_ns, self._grace.length_ns)

    def next_timer(self) -> int | None:
        """Returns when the next query is due, in ns."""
        return self._due[0][0] if self._due else None

    def pop_due(self, now: int) -> Iterator[OwnerCheck]:
        """Yields the checks whose query is due, including those that become due meanwhile."""
        while self._due and now >= self._due[0][0]:
            due, key = heapq.heappop(self._due)
            check = self.checks.get(key)
            if check is not None and check.due == due:
                yield check

    def query_owner(self, check: OwnerCheck, owner: Member, now: int) -> None:
        """Queries the session's owner now, or later if too many queries are in flight."""
        if self._queries.in_flight(owner.host) >= QUERIES_IN_FLIGHT_MAX:
            self._queued[owner.host].append(check.packet.key)
        elif not self._queries.start(check.packet, [owner], frozenset(), now):
            self.schedule_retry(check, now)

    def pop_queued(self) -> Iterator[OwnerCheck]:
        """Yields the queued checks whose owner can take another query."""
        for host, keys in list(self._queued.items()):
            for _ in range(min(len(keys), QUERIES_IN_FLIGHT_MAX - self._queries.in_flight(host))):
                check = self.checks.get(keys.popleft())
                if check is not None:
                    yield check
            if not keys:
                del self._queued[host]
