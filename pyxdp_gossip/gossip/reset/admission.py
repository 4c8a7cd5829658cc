# SPDX-License-Identifier: BSD-2-Clause
"""Decides which misses and retransmissions get an owner check, within the rate limits."""

from __future__ import annotations

from collections import deque
from typing import Final

from pyxdp_gossip._native import CLAIM_DELAY_NS, HOLD, RESET, RESET_ON_RETRANSMIT
from pyxdp_gossip.event_records import (
    EVENT,
    EventKind,
    EventRecord,
    check_records,
    each_record,
    key_in,
    needs_agent_in,
)
from pyxdp_gossip.gossip.events import ResetWanted
from pyxdp_gossip.gossip.reset.cause import reset_cause
from pyxdp_gossip.gossip.reset.completeness import Completeness
from pyxdp_gossip.gossip.reset.overflow import QueryOverflow
from pyxdp_gossip.gossip.reset.owner_check import RETRY_FIRST_NS, CheckState, OwnerCheck
from pyxdp_gossip.gossip.reset.pending import PendingChecks
from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.state.rate_limit import TokenBucket
from pyxdp_gossip.units import NS_PER_MS

QUERY_DELAY_NS: Final = 50 * NS_PER_MS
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
RESERVE_CLIENTS_PER_S: Final = 30
RESERVE_CLIENTS_BURST: Final = 10
"""A reserve for those of the above clients that have sent data, and so wait for a reply. It counts
clients, because the limit on queries admits very few in a large POP, where some agent is often
down. An ACK scan carries no data, so it neither drains the reserve nor causes more queries. The
peers' XDP programs reply, so an agent's work is the same if all hosts use their reserves."""
RESERVE_HOSTS: Final = 200  # In a larger POP, a client counts once for each this many hosts.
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
LOST_MAX: Final = 131_072  # As many as an XDP program tracks (csrc/bpf/lib/lost_clients.h).


class Admission:
    """Starts owner checks, and leaves the clients above the rate limits to the XDP program."""

    def __init__(
        self,
        context: Context,
        members: MemberTable,
        pending: PendingChecks,
        completeness: Completeness,
    ) -> None:
        self._host = context.local.host
        self._counters = context.counters
        self._emit = context.emit
        self._members = members
        self._tables = pending.tables
        self._pending = pending
        self._completeness = completeness
        # The key is `needs_agent`. It is True for the clients that only the agent can reset, and
        # False for the clients that the XDP program can reset too.
        self._query_limits = {
            False: TokenBucket(DATA_QUERIES_PER_S, DATA_QUERIES_BURST),
            True: TokenBucket(ACK_QUERIES_PER_S, ACK_QUERIES_BURST),
        }
        self._reserve = TokenBucket(RESERVE_CLIENTS_PER_S, RESERVE_CLIENTS_BURST)
        self._retransmit_limit = TokenBucket(RETRANSMITS_PER_S, RETRANSMITS_BURST)
        self._overflow = QueryOverflow(completeness.as_of, context.emit)
        # The clients of lost sessions at hosts without an agent, each with the time of its reset.
        self._lost: deque[tuple[int, EventRecord]] = deque(maxlen=LOST_MAX)

    def on_misses(self, records: bytes, now: int, *, arrives_locally: bool = True) -> None:
        """Starts or updates a check for each struct xg_event record of kind MISS.

        Unless they arrive locally, the packets are retransmissions at a host without an agent.
        """
        check_records(records)
        others = self._pending.others()
        capacity = self._query_capacity(others, now)
        reserve = self._reserve.available(now) // _reserve_cost(others)
        can_xdp_reset = self._completeness.as_of(now) is not None and arrives_locally
        deferred: list[bytes] = []
        for record in each_record(records):
            key = key_in(record)
            check = self._pending.checks.get(key)
            if check is not None and check.state is CheckState.NO_OWNER:
                check.on_miss(EventRecord.unpack(record), now)
                continue
            has_data = not (arrives_locally and needs_agent_in(record))
            needs_agent = not (has_data and can_xdp_reset)
            room = capacity[needs_agent] + (reserve if needs_agent and has_data else 0)
            if len(self._pending.unowned) < room:
                packet = EventRecord.unpack(record).as_miss(needs_agent=needs_agent)
                self._check_miss(packet, check.since if check else now, now, has_data=has_data)
                self._pending.checks[key].arrives_locally = arrives_locally
            else:
                deferred.append(record)
                if check is not None:
                    self._pending.drop(key)
        self.defer_to_xdp(deferred, now)

    def on_retransmits(self, records: bytes, now: int) -> None:
        """Handles struct xg_event records that are all RETRANSMIT or all RETRANSMIT_REMOTE."""
        check_records(records)
        if records and records[0] == EventKind.RETRANSMIT:
            records = records[-RETRANSMITS_PER_ITERATION * EVENT.size :]
        for record in each_record(records):
            key = key_in(record)
            if (
                key in self._pending.checks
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
        owner = self._pending.owner(record)
        arrives_locally = record.kind == EventKind.RETRANSMIT
        if arrives_locally or not record.host or self._acts_for_others(owner, record, now):
            packet = record._replace(kind=EventKind.RETRANSMIT, host=0)
            self._check_retransmit(packet, owner, now, arrives_locally=arrives_locally)

    def _check_retransmit(
        self, packet: EventRecord, owner: Member | None, now: int, *, arrives_locally: bool
    ) -> None:
        check = self._pending.checks.get(packet.key)
        if owner is None:
            self.handle_no_owner(packet, now, arrives_locally=arrives_locally)
        elif check is not None and check.state is not CheckState.NO_OWNER:
            check.arrives_locally |= arrives_locally
            check.on_retransmit(packet, now)
        elif len(self._pending.checks) < CHECKS_MAX:
            self._pending.drop(packet.key)
            check = self._pending.checks[packet.key] = OwnerCheck.for_retransmit(
                packet, now, arrives_locally=arrives_locally
            )
            self._pending.query_owner(check, owner, now)

    def _acts_for_others(self, owner: Member | None, record: EventRecord, now: int) -> bool:
        """Returns whether this agent sends the queries on behalf of hosts that have no agent.

        The running agent with the lowest host id sends them, among the agents that have the
        service. The session's owner is not a candidate, because its XDP program accepts the flooded
        packet without reporting the packet to its agent. Nor is the host that has flooded the
        packet, whose agent may have stopped too recently to be suspected.

        An agent with a detour cannot query all hosts, so its third host does its work too.
        """
        agents = {
            member.host: member
            for member in self._members
            if member.agent_is_running
            and member is not owner
            and member.host != record.host
            and record.slot in member.services.slots
        }
        lowest = min([self._host, *agents])
        return lowest == self._host or now < agents[lowest].third_host_until

    def _check_miss(self, packet: EventRecord, since: int, now: int, *, has_data: bool) -> None:
        check = OwnerCheck.for_miss(packet, since, has_data=has_data)
        self._pending.checks[packet.key] = check
        self._pending.unowned.add(packet.key)
        self._pending.schedule_query(check, now + QUERY_DELAY_NS)

    def handle_no_owner(self, packet: EventRecord, now: int, *, arrives_locally: bool) -> None:
        """Handles a retransmitting client whose session has no reachable owner in the table.

        * If no owner has failed, the packet is treated as a miss.
        * During a failed owner's grace period, the check continues. If the owner returns, a query
          shows that it lacks the segment, and the client is prompted.
        * After that period, if the packets arrive at this host, the XDP program handles the client.
        * Otherwise this agent orders the reset, because the XDP program of a host without an agent
          has no record of the failure.
        """
        policy = self._tables[packet.family].fate_of(packet.key)
        any_unreachable = any(failure.is_unreachable for failure in self._members.failures.values())
        # If the packet arrived at a host without an agent, that host may be able to reach an owner
        # that is unreachable from here. The packet is then treated as a miss too, although its
        # owner counts as failed.
        if not policy or (any_unreachable and not arrives_locally):
            miss = packet.as_miss(needs_agent=not arrives_locally).pack()
            self.on_misses(miss, now, arrives_locally=arrives_locally)
            return
        has_waited = packet.key in self._pending.checks
        self._pending.drop(packet.key)
        if policy != HOLD and arrives_locally:
            return
        if policy != HOLD and has_waited:
            self._reset_lost(packet)
        elif policy != HOLD:  # The client may have reused its port, and a claim be on its way.
            self._lost.append((now + CLAIM_DELAY_NS, packet))
        elif len(self._pending.checks) < CHECKS_MAX:  # The owner may still come back.
            check = self._pending.checks[packet.key] = OwnerCheck.for_retransmit(
                packet, now, arrives_locally=arrives_locally
            )
            self._pending.schedule_query(check, now + RETRY_FIRST_NS)

    def _reset_lost(self, packet: EventRecord) -> None:
        """Orders the reset of a client at a host without an agent, if its session is still lost."""
        table = self._tables[packet.family]
        if table.fate_of(packet.key) in (RESET, RESET_ON_RETRANSMIT):
            self._counters.add("clients_told")
            cause, host = reset_cause(table, packet.key)
            miss = packet.as_miss(needs_agent=True).pack()
            self._emit(ResetWanted(miss, is_lost=True, cause=cause, host=host))

    # ---- rate limits ----

    def _query_capacity(self, others: list[Member], now: int) -> dict[bool, int]:
        """Returns the number of misses that can be queried now, keyed by `needs_agent`.

        The number is derived from the tokens that are left in each rate limit. The caller must
        subtract the misses that already have a check.
        """
        cost = _cost(others)
        return {kind: limit.available(now) // cost for kind, limit in self._query_limits.items()}

    def admit_query(self, check: OwnerCheck, others: list[Member], now: int) -> bool:
        """Takes the tokens for a query to `others`, and returns False if there are too few."""
        # A check is retried while the POP is unsettled, when the XDP program cannot take it over.
        is_retry = check.retry_ns > RETRY_FIRST_NS
        needs_agent = bool(check.packet.needs_agent) or is_retry
        if needs_agent and check.has_data and self._reserve.consume(now, _reserve_cost(others)):
            return True
        return self._query_limits[needs_agent].consume(now, _cost(others))

    def defer_to_xdp(self, records: list[bytes], now: int) -> None:
        """Leaves the misses in `records` to the XDP program, because the query limit is reached."""
        self._counters.add("misses_dropped", len(records))
        self._overflow.add(records, now)

    def next_timer(self) -> int | None:
        """Returns when the deferred misses are next examined, or a lost client is reset, in ns."""
        times = self._overflow.next_timer(), self._lost[0][0] if self._lost else None
        return min((time for time in times if time is not None), default=None)

    def handle_timer(self, now: int) -> None:
        """Starts checks for deferred misses within the rate limit, and drops the others."""
        while self._lost and now >= self._lost[0][0]:
            self._reset_lost(self._lost.popleft()[1])
        if not (misses := self._overflow.handle_timer(now)):
            return
        capacity = self._query_capacity(self._pending.others(), now)
        room = max(0, capacity[True] - len(self._pending.unowned))
        unchecked = [record for record in misses if key_in(record) not in self._pending.checks]
        for record in unchecked[:room]:
            self._check_miss(EventRecord.unpack(record), now, now, has_data=False)


def _reserve_cost(others: list[Member]) -> int:
    return 1 + len(others) // RESERVE_HOSTS


def _cost(others: list[Member]) -> int:
    """Returns the tokens that one miss costs: one per queried host.

    The cost is capped at the burst size. Otherwise, in a POP with more hosts than that, the token
    bucket could never hold enough tokens for a single miss.
    """
    return max(1, min(len(others), DATA_QUERIES_BURST))
