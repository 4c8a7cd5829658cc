# SPDX-License-Identifier: BSD-2-Clause
"""Sends the queries of the owner checks, and passes the replies on for a verdict."""

from __future__ import annotations

from pyxdp_gossip._native import LINGER
from pyxdp_gossip.event_records import EventRecord, KernelView
from pyxdp_gossip.gossip.reset.admission import Admission
from pyxdp_gossip.gossip.reset.owner_check import CheckState, OwnerCheck, seq_after
from pyxdp_gossip.gossip.reset.pending import PendingChecks
from pyxdp_gossip.gossip.reset.socket_queries import SocketQueries, SocketQuery
from pyxdp_gossip.gossip.reset.verdicts import Verdicts
from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.units import NS_PER_MS

CONGESTED_DELAY_NS = 5 * NS_PER_MS  # About the time that it takes to read the replies of 200 hosts.


class OwnerChecker:
    """Queries the hosts' XDP programs about clients that may not be served."""

    def __init__(
        self,
        context: Context,
        members: MemberTable,
        queries: SocketQueries,
        pending: PendingChecks,
        admission: Admission,
        verdicts: Verdicts,
    ) -> None:
        self._counters = context.counters
        self._members = members
        self._queries = queries
        self._pending = pending
        self._admission = admission
        self._verdicts = verdicts

    def next_timer(self) -> int | None:
        """Returns when the next query is due or times out, in ns."""
        times = self._pending.next_timer(), self._queries.next_timer(), self._admission.next_timer()
        return min((time for time in times if time is not None), default=None)

    def handle_timer(self, now: int) -> None:
        """Evaluates the queries that have timed out, and sends the queries that are due."""
        for query in self._queries.pop_expired(now):
            self._evaluate(query, now)
        for check in self._pending.pop_due(now):
            self._query(check, now)
        self._send_queued(now)
        self._admission.handle_timer(now)

    def on_query_reply(self, nonce: int, view: KernelView, now: int) -> None:
        """Handles the reply of a host's XDP program to a socket query."""
        query = self._queries.on_reply(nonce, view)
        if query is not None:
            self._evaluate(query, now)
            self._send_queued(now)

    def _send_queued(self, now: int) -> None:
        for check in self._pending.pop_queued():
            self._query(check, now)

    def _evaluate(self, query: SocketQuery, now: int) -> None:
        check = self._pending.checks.get(query.record.key)
        if check is not None and self._was_closed_after(check.packet):
            self._verdicts.finish_served(check, now)
        else:
            self._verdicts.evaluate(query, now)

    def _was_closed_after(self, packet: EventRecord) -> bool:
        """Returns whether a reachable owner has announced the session's close since this packet.

        All hosts would deny such a session, although its client has been served. The entry of a
        session with strays always lingers, so the table has the time at which the close arrived.
        A client that has missed the close sends again, and that packet is newer.
        """
        entry = self._pending.tables[packet.family].get(packet.key)
        if entry is None or not entry.flags & LINGER:
            return False
        owner = self._members.get(entry.owner)
        if owner is None or owner.is_unreachable:
            return False
        return not seq_after(packet.at // NS_PER_MS, entry.changed_at_ms)  # Both wrap at 2**32.

    def _query(self, check: OwnerCheck, now: int) -> None:
        check.due = 0
        if self._was_closed_after(check.packet):
            self._verdicts.finish_served(check, now)
        elif check.state is CheckState.NO_OWNER:
            self._query_all(check, now)
        elif (owner := self._pending.owner(check.packet)) is not None:
            self._pending.query_owner(check, owner, now)
        else:  # The owner has failed, or had closed the session before the packet arrived.
            self._admission.handle_no_owner(
                check.packet, now, arrives_locally=check.arrives_locally
            )

    def _query_all(self, check: OwnerCheck, now: int) -> None:
        """Queries all hosts that may have the session, if the rate limit allows it."""
        if self._queries.is_congested:
            self._pending.schedule_query(check, now + CONGESTED_DELAY_NS)
            return
        others, known = self._pending.others(), frozenset(self._members.active())
        if not others or self._pending.owner(check.packet):
            self._verdicts.evaluate(SocketQuery(check.packet, known, now, {}), now)
        elif self._admission.admit_query(check, others, now) and self._queries.start(
            check.packet, others, known, now
        ):
            self._counters.add("misses_asked")
        else:
            self._pending.drop(check.packet.key)
            self._admission.defer_to_xdp([check.packet.pack()], now)
