# SPDX-License-Identifier: BSD-2-Clause
"""Queries the hosts for a client's session, and orders a reset if no host serves the client."""

from __future__ import annotations

import heapq
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Final

from pyxdp_gossip._native import HOLD, LINGER, RESET, RESET_ON_RETRANSMIT, SessionTable
from pyxdp_gossip.event_records import (
    EVENT,
    EventKind,
    EventRecord,
    check_records,
    each_record,
    key_in,
    needs_agent_in,
)
from pyxdp_gossip.gossip.events import OwnerFound, ResetWanted, RetransmitWanted, SegmentsLost
from pyxdp_gossip.gossip.membership.join import Join
from pyxdp_gossip.gossip.replication.peer_logs import PeerLogs
from pyxdp_gossip.gossip.replication.service_map import serves
from pyxdp_gossip.gossip.reset.cause import reset_cause
from pyxdp_gossip.gossip.reset.completeness import Completeness
from pyxdp_gossip.gossip.reset.overflow import QueryOverflow
from pyxdp_gossip.gossip.reset.owner_check import RETRY_FIRST_NS, CheckState, OwnerCheck
from pyxdp_gossip.gossip.reset.socket_queries import SocketQueries, SocketQuery
from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.state.rate_limit import TokenBucket
from pyxdp_gossip.session import KernelView
from pyxdp_gossip.units import NS_PER_MS

CLAIM_DELAY_NS: Final = 50 * NS_PER_MS
"""The delay before the first query for a miss. If the flood reaches an owner, that host claims the
session at once, and no query is needed."""
DATA_QUERIES_PER_S: Final = 15
DATA_QUERIES_BURST: Final = 100
"""The rate limit on queries for misses that carry data, while the tables are complete. The limit is
low, because during a storm of misses a higher query rate would delay the clients' packets. The
clients above the limit are reset by the XDP program instead (csrc/bpf/lib/lost_clients.h)."""
ACK_QUERIES_PER_S: Final = 600
ACK_QUERIES_BURST: Final = 1000
"""The rate limit on queries for the clients that the XDP program cannot reset by itself. These are
the clients that send no data, and all clients while the tables are incomplete. At this rate, the
queries cost about a tenth of a core."""
# The maximum number of concurrent owner checks. A client that is skipped because of this limit gets
# another chance when it retransmits.
CHECKS_MAX: Final = 4096
RETRANSMITS_PER_S: Final = 1000
RETRANSMITS_BURST: Final = 256
"""The rate limit on new checks for retransmitting clients. All clients of a failed host retransmit
before the failure is detected. If a busy host's agent checked every one of those clients, the work
would delay its detection of the failure by seconds."""
RETRANSMITS_PER_ITERATION: Final = 1024
"""The most retransmission events that one iteration handles, so that the agent is not delayed."""
QUERIES_IN_FLIGHT_MAX: Final = 64
"""The most queries in flight to one owner. Further queries are queued, and each reply lets one of
them be sent. Queries for a few clients are enough to find out whether an owner replies at all."""
ASSUME_LOST_NS: Final = 1000 * NS_PER_MS
"""The duration of an owner check after which the client's first segment is assumed to be lost. If
such a slow check finds the owner, the client is prompted to retransmit."""


class QueryResult(Enum):
    """The combined result of the replies from all queried hosts."""

    FOUND = auto()
    """A host has the session, and has received the client's segment."""
    NOT_FOUND = auto()
    """No host has the session."""
    INCONCLUSIVE = auto()
    """A host did not reply, or it has the session but not the client's segment."""


class OwnerChecker:
    """Queries the hosts' XDP programs about clients that may not be served.

    A client whose session is in no table is reset once all hosts have denied having the session. If
    some hosts do not reply, the client is reset after the grace period (`silence_ms`).

    A client that retransmits to a known owner is reset only if that owner denies having the
    session. One client's packets never cause an owner to be considered unreachable;
    `failed_hosts.py` handles unreachable owners, for all their clients at once.

    `_STEPS` maps the state of a check and the result of its query to the next step.

    Args:
        tables: maps the IP version (4 or 6) to its session table.
        queries: sends the socket queries to the hosts' XDP programs.
        peer_logs: enters the sessions that the queries find into the tables.
    """

    def __init__(
        self,
        context: Context,
        members: MemberTable,
        join: Join,
        tables: Mapping[int, SessionTable],
        queries: SocketQueries,
        peer_logs: PeerLogs,
        completeness: Completeness,
    ) -> None:
        self._host = context.local.host
        self._log = context.log
        self._counters = context.counters
        self._emit = context.emit
        self._grace_ns = context.timing.silence_ms * NS_PER_MS
        self._members = members
        self._join = join
        self._tables = tables
        self._queries = queries
        self._peer_logs = peer_logs
        self._completeness = completeness
        # The key is `needs_agent`. It is True for the clients that only the agent can reset, and
        # False for the clients that the XDP program can reset too.
        self._query_limits = {
            False: TokenBucket(DATA_QUERIES_PER_S, DATA_QUERIES_BURST),
            True: TokenBucket(ACK_QUERIES_PER_S, ACK_QUERIES_BURST),
        }
        self._retransmit_limit = TokenBucket(RETRANSMITS_PER_S, RETRANSMITS_BURST)
        self._checks: dict[bytes, OwnerCheck] = {}
        self._unowned: set[bytes] = set()  # The keys of the checks in state NO_OWNER.
        self._due: list[tuple[int, bytes]] = []  # A heap of (time of the next query, session key).
        # Maps each owner to the sessions whose queries are queued, because `QUERIES_IN_FLIGHT_MAX`
        # queries to that owner are already in flight.
        self._queued: defaultdict[int, deque[bytes]] = defaultdict(deque)
        self._overflow = QueryOverflow(completeness.as_of, context.emit)

    # ---- packets from clients ----

    def on_misses(self, records: bytes, now: int) -> None:
        """Starts or updates a check for each struct xg_event record of kind MISS."""
        check_records(records)
        capacity = self._query_capacity(now)
        is_incomplete = self._completeness.as_of(now) is None
        deferred: list[bytes] = []
        for record in each_record(records):
            key = key_in(record)
            check = self._checks.get(key)
            if check is not None and check.state is CheckState.NO_OWNER:
                check.on_miss(EventRecord.unpack(record), now)
                continue
            needs_agent = is_incomplete or bool(needs_agent_in(record))
            if len(self._unowned) < capacity[needs_agent]:
                packet = EventRecord.unpack(record).as_miss(needs_agent=needs_agent)
                self._check_miss(packet, check.since if check else now, now)
            else:
                deferred.append(record)
                if check is not None:
                    self._drop(key)
        self._defer_to_xdp(deferred, now)

    def on_retransmits(self, records: bytes, now: int) -> None:
        """Handles struct xg_event records that are all RETRANSMIT or all RETRANSMIT_REMOTE."""
        check_records(records)
        if records and records[0] == EventKind.RETRANSMIT:
            records = records[-RETRANSMITS_PER_ITERATION * EVENT.size :]
        for record in each_record(records):
            key = key_in(record)
            if (
                key in self._checks
                or self._needs_no_query(record, key)
                or self._retransmit_limit.consume(now)
            ):
                self._on_retransmit(EventRecord.unpack(record), now)

    def _needs_no_query(self, record: bytes, key: bytes) -> bool:
        """Returns whether the client can be reset without a query.

        No query is needed if the client's owner has failed, the grace period is over, and the
        client's packets arrive at a host without an agent.
        """
        is_remote = record[0] == EventKind.RETRANSMIT_REMOTE
        return is_remote and self._tables[record[1]].fate_of(key) in (RESET, RESET_ON_RETRANSMIT)

    def _on_retransmit(self, record: EventRecord, now: int) -> None:
        owner = self._owner(record)
        arrives_locally = record.kind == EventKind.RETRANSMIT
        if arrives_locally or not record.host or self._acts_for_others(owner, record.slot):
            packet = record._replace(kind=EventKind.RETRANSMIT, host=0)
            self._check_retransmit(packet, owner, now, arrives_locally=arrives_locally)

    def _check_retransmit(
        self, packet: EventRecord, owner: Member | None, now: int, *, arrives_locally: bool
    ) -> None:
        check = self._checks.get(packet.key)
        if owner is None:
            self._handle_no_owner(packet, now, arrives_locally=arrives_locally)
        elif check is not None and check.state is not CheckState.NO_OWNER:
            check.arrives_locally |= arrives_locally
            check.on_retransmit(packet, now)
        elif len(self._checks) < CHECKS_MAX:
            self._drop(packet.key)
            check = self._checks[packet.key] = OwnerCheck.for_retransmit(
                packet, now, arrives_locally=arrives_locally
            )
            self._query(check, now)

    def _query_capacity(self, now: int) -> dict[bool, int]:
        """Returns the number of misses that can be queried now, keyed by `needs_agent`.

        The number is derived from the tokens that are left in each rate limit. The caller must
        subtract the misses that already have a check.
        """
        cost = _cost(self._others())
        return {kind: limit.available(now) // cost for kind, limit in self._query_limits.items()}

    def _others(self) -> list[Member]:
        """Returns the hosts that may own a session, and to which a stray can be tunnelled."""
        return [one for one in self._members if one.state.active and one.has_tunnel]

    def _owner(self, packet: EventRecord) -> Member | None:
        """Returns the session's owner according to the table, or None if it is unreachable.

        Also returns None if the entry is missing, or lingers after its session has closed.
        """
        entry = self._tables[packet.family].get(packet.key)
        if entry is None or entry.flags & LINGER:
            return None
        member = self._members.get(entry.owner)
        return member if member is not None and not member.is_unreachable else None

    def _acts_for_others(self, owner: Member | None, slot: int) -> bool:
        """Returns whether this agent sends the queries on behalf of hosts that have no agent.

        The running agent with the lowest host id sends them, among the agents that have the
        service. The session's owner is not a candidate, because its XDP program accepts the flooded
        packet without reporting the packet to its agent.
        """
        hosts = {
            member.host
            for member in self._members
            if member.agent_is_running and member is not owner and serves(member.translation, slot)
        }
        return self._host == min(hosts | {self._host})

    def _check_miss(self, packet: EventRecord, since: int, now: int) -> None:
        check = self._checks[packet.key] = OwnerCheck.for_miss(packet, since)
        self._unowned.add(packet.key)
        self._schedule_query(check, now + CLAIM_DELAY_NS)

    def _drop(self, key: bytes) -> None:
        self._checks.pop(key, None)
        self._unowned.discard(key)

    def _handle_no_owner(self, packet: EventRecord, now: int, *, arrives_locally: bool) -> None:
        """Handles a retransmitting client whose session has no reachable owner in the table.

        * If no owner has failed, the packet is treated as a miss.
        * If the owner has failed and the packets arrive at this host, the local XDP program handles
          the client.
        * If the owner has failed and the packets arrive at a host without an agent, this agent
          orders the reset, because that host's XDP program has no record of the failure.
        """
        policy = self._tables[packet.family].fate_of(packet.key)
        packet = packet.as_miss(needs_agent=not arrives_locally)
        any_unreachable = any(failure.is_unreachable for failure in self._members.failures.values())
        # If the packet arrived at a host without an agent, that host may be able to reach an owner
        # that is unreachable from here. The packet is then treated as a miss too, although its
        # owner counts as failed.
        if not policy or (any_unreachable and not arrives_locally):
            self.on_misses(packet.pack(), now)
            return
        self._drop(packet.key)
        if arrives_locally:
            return
        if policy != HOLD:
            self._counters.add("clients_told")
            cause, host = reset_cause(self._tables[packet.family], packet.key)
            self._emit(ResetWanted(packet.pack(), is_lost=True, cause=cause, host=host))
        elif len(self._checks) < CHECKS_MAX:  # The owner may still come back.
            check = self._checks[packet.key] = OwnerCheck.for_retransmit(
                packet, now, arrives_locally=False
            )
            self._schedule_query(check, now + RETRY_FIRST_NS)

    def _defer_to_xdp(self, records: list[bytes], now: int) -> None:
        """Leaves the misses in `records` to the XDP program, because the query limit is reached."""
        self._counters.add("misses_dropped", len(records))
        self._overflow.add(records, now)

    def drop_failed_hosts_clients(self) -> None:
        """Drops the checks for a failed host's clients.

        The XDP program handles these clients. If one of them still needs a query, the program
        reports a new miss. A check stays if its client was making progress, because such a client
        may send nothing more.
        """
        for key in list(self._unowned):
            check = self._checks[key]
            if not check.is_served and self._tables[check.packet.family].fate_of(key):
                self._drop(key)

    def resume_after_stall(self, now: int) -> None:
        """Extends the grace periods after a stall, so that each check gets one more query."""
        latest = now - self._grace_ns + 2 * RETRY_FIRST_NS
        for check in self._checks.values():
            check.since = max(check.since, latest)

    # ---- queries ----

    def next_timer(self) -> int | None:
        """Returns when the next query is due or times out, in ns."""
        times = (
            self._due[0][0] if self._due else None,
            self._queries.next_timer(),
            self._overflow.next_timer(),
        )
        return min((time for time in times if time is not None), default=None)

    def handle_timer(self, now: int) -> None:
        """Evaluates the queries that have timed out, and sends the queries that are due."""
        for query in self._queries.pop_expired(now):
            self._evaluate(query, now)
        while self._due and now >= self._due[0][0]:
            due, key = heapq.heappop(self._due)
            check = self._checks.get(key)
            if check is not None and check.due == due:
                self._query(check, now)
        self._send_queued(now)
        if misses := self._overflow.handle_timer(now):
            self._check_deferred(misses, now)

    def _check_deferred(self, misses: list[bytes], now: int) -> None:
        """Starts checks for deferred misses within the rate limit, and drops the others."""
        room = max(0, self._query_capacity(now)[True] - len(self._unowned))
        for record in [one for one in misses if key_in(one) not in self._checks][:room]:
            self._check_miss(EventRecord.unpack(record), now, now)

    def _schedule_query(self, check: OwnerCheck, due: int) -> None:
        check.due = due
        heapq.heappush(self._due, (due, check.packet.key))

    def _query(self, check: OwnerCheck, now: int) -> None:
        check.due = 0
        if check.state is CheckState.NO_OWNER:
            self._query_all(check, now)
        else:
            self._query_owner(check, now)

    def _query_all(self, check: OwnerCheck, now: int) -> None:
        """Queries all hosts that may have the session, if the rate limit allows it."""
        others, known = self._others(), frozenset(self._members.active())
        # A check is retried while the POP is unsettled, when the XDP program cannot take it over.
        is_retry = check.retry_ns > RETRY_FIRST_NS
        limit = self._query_limits[bool(check.packet.needs_agent) or is_retry]
        if not others or self._owner(check.packet):
            self._evaluate(SocketQuery(check.packet, known, now, {}), now)
        elif limit.consume(now, _cost(others)) and self._queries.start(
            check.packet, others, known, now
        ):
            self._counters.add("misses_asked")
        else:
            self._drop(check.packet.key)
            self._defer_to_xdp([check.packet.pack()], now)

    def _query_owner(self, check: OwnerCheck, now: int) -> None:
        owner = self._owner(check.packet)
        if owner is None:  # The owner has failed, or has closed the session.
            self._handle_no_owner(check.packet, now, arrives_locally=check.arrives_locally)
        elif self._queries.in_flight(owner.host) >= QUERIES_IN_FLIGHT_MAX:
            self._queued[owner.host].append(check.packet.key)
        elif not self._queries.start(check.packet, [owner], frozenset(), now):
            self._schedule_retry(check, now)

    def _send_queued(self, now: int) -> None:
        for host, keys in list(self._queued.items()):
            for _ in range(min(len(keys), QUERIES_IN_FLIGHT_MAX - self._queries.in_flight(host))):
                check = self._checks.get(keys.popleft())
                if check is not None:
                    self._query(check, now)
            if not keys:
                del self._queued[host]

    def _schedule_retry(self, check: OwnerCheck, now: int) -> None:
        """Schedules a retry with exponential backoff, or sooner if a grace period ends first."""
        ends = [check.since + self._grace_ns]
        if check.state is CheckState.NO_OWNER:
            unreachable_at = max(
                (one.last_reachable_at for one in self._members if one.is_unreachable), default=0
            )
            ends += [self._members.settled_at, unreachable_at + self._grace_ns]
        self._schedule_query(
            check, min([now + check.retry_ns, *(time for time in ends if time > now)])
        )
        check.retry_ns *= 2

    # ---- replies ----

    def on_query_reply(self, nonce: int, view: KernelView, now: int) -> None:
        """Handles the reply of a host's XDP program to a socket query."""
        query = self._queries.on_reply(nonce, view)
        if query is not None:
            self._evaluate(query, now)
            self._send_queued(now)

    def _evaluate(self, query: SocketQuery, now: int) -> None:
        check = self._checks.get(query.record.key)
        if check is not None:
            _STEPS[check.state, self._classify(check, query)](self, check, query, now)

    def _classify(self, check: OwnerCheck, query: SocketQuery) -> QueryResult:
        is_missed = check.state is CheckState.NO_OWNER
        if query.holder is not None or (is_missed and self._owner(check.packet)):
            return QueryResult.FOUND
        if query.waiting or query.is_out_of_window or (is_missed and self._unqueried_hosts(query)):
            return QueryResult.INCONCLUSIVE
        return QueryResult.NOT_FOUND

    def _unqueried_hosts(self, query: SocketQuery) -> set[int]:
        """Returns the hosts that became active after the query was sent, and so did not get it."""
        return self._members.active() - query.known

    # ---- state NO_OWNER: does any host have the session? ----

    def _found(self, check: OwnerCheck, query: SocketQuery, now: int) -> None:
        self._finish_served(check, now)
        if query.holder is None:  # The owner's claim has reached the table in the meantime.
            return
        self._completeness.disprove(now)
        # The owner has an established socket, but its agent was unable to claim the session. This
        # agent therefore enters the session into the table itself.
        if query.view is KernelView.FULL:
            self._peer_logs.add_queried_session(query.holder, query.record, now)
        # The event cancels a pending reset of the client. The table entry is not enough for that,
        # because the table may have had no free slot for the session.
        self._emit(OwnerFound(query.record.pack()))

    def _not_found(self, check: OwnerCheck, query: SocketQuery, now: int) -> None:
        """Resets the client, or retries the query if a host with the session may still return."""
        if self._join.synced and now >= self._members.settled_at and not check.is_served:
            self._counters.add("sessions_unowned")
            self._reset_client(check, query)
        elif now - check.since >= self._grace_ns:
            self._reset_client(check, query)
        else:
            self._schedule_retry(check, now)

    def _inconclusive(self, check: OwnerCheck, query: SocketQuery, now: int) -> None:
        """Retries the query until the grace period is over, and then resets the client.

        The reset is safe although some hosts have not replied. If the queries do not reach a host,
        floods do not reach it either, so that host cannot be serving the client.
        """
        is_over = now - check.since >= self._grace_ns
        if self._unqueried_hosts(query):
            self._schedule_query(check, now)
        elif not is_over and (check.is_served or not self._remaining_hosts_failed(query, now)):
            self._schedule_retry(check, now)
        elif _has_old_program(query) or (check.is_served and check.packet.at <= check.since):
            # The client is not reset, because it may still be served. Either a host runs the XDP
            # program of an earlier release, which accepts floods but ignores queries, or the client
            # made progress earlier and is now just idle.
            self._drop(check.packet.key)
        else:
            self._reset_client(check, query)

    def _remaining_hosts_failed(self, query: SocketQuery, now: int) -> bool:
        """Returns whether all hosts that did not reply were unreachable for the grace period."""
        reached_at = [
            one.tunnel_blocked_at if one.is_tunnel_blocked else one.last_reachable_at
            for one in query.waiting.values()
        ]
        return bool(reached_at) and now - max(reached_at) >= self._grace_ns

    def _finish_served(self, check: OwnerCheck, now: int) -> None:
        """Ends a check that found the owner, and prompts a retransmission if the check was slow."""
        self._drop(check.packet.key)
        if now - check.since >= ASSUME_LOST_NS:
            self._emit(RetransmitWanted(check.packet._replace(seq=check.progress.oldest).pack()))

    def _reset_client(self, check: OwnerCheck, query: SocketQuery) -> None:
        """Ends a check, and orders a reset.

        The reset uses the sequence numbers of the client's last segment. If that segment was
        forged, the numbers are wrong, so the real client ignores the reset.
        """
        self._drop(check.packet.key)
        self._counters.add("clients_told")
        cause, host = reset_cause(self._tables[check.packet.family], check.packet.key, query)
        self._emit(ResetWanted(check.packet.pack(), cause=cause, host=host))

    # ---- state RETRANSMITTING: did the owner receive the retransmitted segment? ----

    def _not_owned(self, check: OwnerCheck, _inquiry: SocketQuery, now: int) -> None:
        """Removes a stale table entry, after its owner has denied having the session.

        The session has ended, but the owner's agent did not announce that.
        """
        owner = self._owner(check.packet)
        if owner is not None:
            self._log.deny(owner.host, check.packet.family, check.packet.key)
        self._handle_no_owner(check.packet, now, arrives_locally=check.arrives_locally)

    def _not_received(self, check: OwnerCheck, query: SocketQuery, now: int) -> None:
        """Handles an owner that did not reply, or that has not received the segment.

        If the owner replied, the client is prompted to retransmit, and the retransmission takes
        another path. The queries stop after the grace period. They start again with the client's
        next retransmission.
        """
        # A segment that is `RETRY_FIRST_NS` old can no longer be in flight, so it was lost.
        if query.is_out_of_window and now - check.packet.at >= RETRY_FIRST_NS:
            self._emit(RetransmitWanted(check.packet.pack()))
        if now - check.since < self._grace_ns:
            self._schedule_retry(check, now)
            return
        self._drop(check.packet.key)
        if query.is_out_of_window:
            self._emit(SegmentsLost())

    def _received(self, check: OwnerCheck, _inquiry: SocketQuery, _now: int) -> None:
        """Ends the check. The owner has the segment, so forwarding is not the problem."""
        self._drop(check.packet.key)


def _cost(others: list[Member]) -> int:
    """Returns the tokens that one miss costs: one per queried host.

    The cost is capped at the burst size. Otherwise, in a POP with more hosts than that, the token
    bucket could never hold enough tokens for a single miss.
    """
    return max(1, min(len(others), DATA_QUERIES_BURST))


def _has_old_program(query: SocketQuery) -> bool:
    return any(host.has_old_program for host in query.waiting.values())


_STEPS: Final[
    dict[
        tuple[CheckState, QueryResult], Callable[[OwnerChecker, OwnerCheck, SocketQuery, int], None]
    ]
] = {
    (CheckState.NO_OWNER, QueryResult.FOUND): OwnerChecker._found,
    (CheckState.NO_OWNER, QueryResult.NOT_FOUND): OwnerChecker._not_found,
    (CheckState.NO_OWNER, QueryResult.INCONCLUSIVE): OwnerChecker._inconclusive,
    (CheckState.RETRANSMITTING, QueryResult.FOUND): OwnerChecker._received,
    (CheckState.RETRANSMITTING, QueryResult.NOT_FOUND): OwnerChecker._not_owned,
    (CheckState.RETRANSMITTING, QueryResult.INCONCLUSIVE): OwnerChecker._not_received,
}
