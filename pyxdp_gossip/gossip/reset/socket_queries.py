# SPDX-License-Identifier: BSD-2-Clause
"""Sends, retries and times out the queries that check a peer's kernel for a session's socket."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace

from pyxdp_gossip.event_records import EventRecord, KernelView
from pyxdp_gossip.gossip.events import OutgoingEvent, SocketQueryWanted
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.units import NS_PER_MS

# The time to wait for the reply to a query. It covers a round trip and the XDP programs of both
# hosts, with a margin for a loaded host.
TIMEOUT_NS = 200 * NS_PER_MS
# The maximum number of times that a query is sent. The second try covers the loss of a packet.
TRIES = 2
IN_FLIGHT_MAX = 4096  # The most queries in flight, to all hosts together.
# At most WIDE_MAX queries may each await more than WIDE_HOSTS hosts. With more, a busy agent would
# read the replies after the timeout, and the retries would keep every query from ending.
WIDE_HOSTS = 64
WIDE_MAX = 2
# The number of expired queries that are remembered, because a slow host may still reply.
LATE_MAX = 1024
HAS_SESSION = (KernelView.TRANSIENT, KernelView.FULL)


@dataclass(slots=True)
class SocketQuery:
    """A query about one session, sent to the XDP programs of one or more hosts.

    Attributes:
        known: all hosts that were active when the query was sent.
        waiting: maps the nonce of each unanswered query to its host.
        holder: a host whose kernel has a socket that accepts the packet.
        view: the reply of `holder`.
        unconfirmed_by: a host whose kernel has a socket that does not accept the packet.
        nonces: maps each queried host's id to the nonces of its tries.
    """

    record: EventRecord
    known: frozenset[int]
    expires_at: int
    waiting: dict[int, Member]
    tries: int = 1
    holder: Member | None = None
    view: KernelView = KernelView.ABSENT
    unconfirmed_by: int | None = None
    nonces: dict[int, list[int]] = field(default_factory=dict)

    @property
    def is_out_of_window(self) -> bool:
        """Whether a kernel has a socket that does not accept the packet."""
        return self.unconfirmed_by is not None


class SocketQueries:
    """Sends socket queries, retries each once, and returns each query when its result is known.

    Args:
        nonces: yields the nonces for the queries.
    """

    def __init__(self, emit: Callable[[OutgoingEvent], None], nonces: Iterator[int]) -> None:
        self._emit = emit
        self._nonces = nonces
        self._waiting: dict[int, SocketQuery] = {}  # The queries in flight, by nonce.
        self._open: dict[int, SocketQuery] = {}  # The same queries, each once, by `id()`.
        self._wide: set[int] = set()  # The ids of those that await over WIDE_HOSTS hosts.
        self._late: dict[int, SocketQuery] = {}  # The expired queries, by nonce, oldest first.
        self._in_flight_by_host: Counter[int] = (
            Counter()
        )  # The number of queries in flight to each host.

    def start(
        self,
        record: EventRecord,
        members: list[Member],
        known: frozenset[int],
        now: int,
    ) -> bool:
        """Sends a query to each of `members`. Returns False if too many queries are in flight."""
        if len(self._waiting) + TRIES * len(members) > IN_FLIGHT_MAX:
            return False
        query = SocketQuery(record, known, now + TIMEOUT_NS, {})
        self._open[id(query)] = query
        if len(members) > WIDE_HOSTS:
            self._wide.add(id(query))
        self._send(query, members)
        return True

    @property
    def is_congested(self) -> bool:
        """Whether a query to all hosts must wait for the replies to earlier ones."""
        return len(self._wide) >= WIDE_MAX

    def in_flight(self, host: int) -> int:
        """Returns the number of queries to which a host has not replied yet."""
        return self._in_flight_by_host[host]

    def _send(self, query: SocketQuery, members: Iterable[Member]) -> None:
        record = query.record.pack()
        for member in members:
            nonce = next(self._nonces)
            query.waiting[nonce] = member
            query.nonces.setdefault(member.host, []).append(nonce)
            self._waiting[nonce] = query
            self._in_flight_by_host[member.host] += 1
            self._emit(
                SocketQueryWanted(member.host, member.address, member.tunnel_port, nonce, record)
            )

    def on_reply(self, nonce: int, view: KernelView) -> SocketQuery | None:
        """Records a reply. Returns the query if its result is now known, and otherwise None.

        After a query has expired, a reply counts only if the host has the session. A late negative
        reply may be out of date, because the host may have received the session or the segment
        since it replied.
        """
        query = self._waiting.get(nonce)
        if query is None:
            late = self._late.pop(nonce, None)
            if late is None or view not in HAS_SESSION:
                return None
            return replace(late, holder=late.waiting[nonce], view=view)
        member = query.waiting[nonce]
        for other in query.nonces.pop(member.host):
            del query.waiting[other], self._waiting[other]
            self._in_flight_by_host[member.host] -= 1
        if len(query.nonces) <= WIDE_HOSTS:
            self._wide.discard(id(query))
        if view is KernelView.UNCONFIRMED:
            query.unconfirmed_by = member.host
        if view in HAS_SESSION:
            query.holder, query.view = member, view
        elif query.waiting:
            return None
        self._forget(query)
        return query

    def next_timer(self) -> int | None:
        """Returns when the oldest query times out, in ns."""
        return min((query.expires_at for query in self._open.values()), default=None)

    def pop_expired(self, now: int) -> list[SocketQuery]:
        """Returns the queries whose last try has timed out, and retries the other overdue ones."""
        expired = []
        due = [query for query in self._open.values() if now >= query.expires_at]
        for query in due:
            if query.tries < TRIES:
                query.tries += 1
                query.expires_at = now + TIMEOUT_NS
                self._send(query, list(query.waiting.values()))
            else:
                self._forget(query)
                self._late.update(dict.fromkeys(query.waiting, query))
                expired.append(query)
        while len(self._late) > LATE_MAX:
            del self._late[next(iter(self._late))]
        return expired

    def _forget(self, query: SocketQuery) -> None:
        del self._open[id(query)]
        self._wide.discard(id(query))
        for nonce, member in query.waiting.items():
            del self._waiting[nonce]
            self._in_flight_by_host[member.host] -= 1
