# SPDX-License-Identifier: BSD-2-Clause
"""Confirms that an owner's kernel still has a session, by querying the owner's XDP program."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from pyxdp_gossip.agent.network.peers import Peers
from pyxdp_gossip.agent.network.probes import Probes
from pyxdp_gossip.event_records import KernelView
from pyxdp_gossip.gossip.events import SocketQueryAnswered, SocketQueryWanted
from pyxdp_gossip.gossip.reset.socket_queries import TIMEOUT_NS, TRIES
from pyxdp_gossip.session import Service

# The number of queries sent at once. The limit leaves capacity for the gossip core's own queries.
BATCH: Final = 256
# A caller that waits for replies wakes the agent at this interval. The agent would otherwise read
# them only after its coalescing delay, which is ten times as long.
WAKE_S: Final = 0.002

Query = tuple[int, bytes]
"""A host id, and the packed record of the session to query that host for."""


class Replies:
    """Collects the results of `count` queries in the agent's thread, for another thread.

    A result is whether the host has a socket for the session, or None if the host is not active.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._results: dict[Query, bool | None] = {}
        self._is_complete = threading.Event()

    def add(self, query: Query, result: bool | None) -> None:
        """Records the result of a query."""
        self._results[query] = result
        if len(self._results) == self._count:
            self._is_complete.set()

    def wait(self, wake: Callable[[], None]) -> dict[Query, bool | None]:
        """Waits for all results or for a query's timeout, and returns those that have arrived."""
        deadline = time.monotonic_ns() + TIMEOUT_NS
        while not self._is_complete.wait(WAKE_S) and time.monotonic_ns() < deadline:
            wake()
        return self._results.copy()


class OwnerConfirmer:
    """Sends socket queries and records their replies, in the agent's thread.

    Args:
        services: maps each slot to its service.
        host: this host's id.
        has_session: answers a query for this host, given the packed record.
    """

    def __init__(
        self,
        probes: Probes,
        peers: Peers,
        services: Mapping[int, Service],
        host: int,
        has_session: Callable[[bytes], bool | None],
    ) -> None:
        self._host = host
        self._has_session = has_session
        self._probes = probes
        self._peers = peers
        self._services = services
        self._waiting: dict[int, tuple[Replies, Query]] = {}  # by nonce

    def query(self, queries: Collection[Query]) -> Replies:
        """Sends distinct queries, and returns the object that collects their results."""
        replies = Replies(len(queries))
        for query in queries:
            host, record = query
            if host == self._host:
                replies.add(query, self._has_session(record))
            elif member := self._peers.reachable(host):
                while len(self._waiting) >= BATCH * TRIES:
                    del self._waiting[next(iter(self._waiting))]
                nonce = int.from_bytes(os.urandom(8))
                self._waiting[nonce] = replies, query
                wanted = SocketQueryWanted(host, member.address, member.tunnel_port, nonce, record)
                self._probes.send_query(wanted, self._services)
            else:
                replies.add(query, None)
        return replies

    def on_reply(self, reply: SocketQueryAnswered) -> bool:
        """Records a reply, and returns False if its query is not pending here."""
        if reply.nonce not in self._waiting:
            return False
        replies, query = self._waiting.pop(reply.nonce)
        # The query carries no sequence numbers, so the reply cannot be a full match
        # (KernelView.FULL). Any result except ABSENT therefore counts as a confirmation.
        replies.add(query, reply.view is not KernelView.ABSENT)
        return True


def confirm(
    queries: Sequence[Query], send: Callable[[Collection[Query]], Replies], wake: Callable[[], None]
) -> list[bool | None]:
    """Sends queries in batches and waits for the replies. Do not call it in the agent's thread.

    Args:
        queries: any number of distinct queries.
        send: calls `OwnerConfirmer.query` in the agent's thread.
        wake: makes the agent read its input soon.

    Returns:
        One result for each query, which is None if the host did not reply.
    """
    results: dict[Query, bool | None] = {}
    # The hosts that failed to reply. Later batches skip them, to avoid a timeout in every batch.
    unresponsive: set[int] = set()
    for start in range(0, len(queries), BATCH):
        left = [query for query in queries[start : start + BATCH] if query[0] not in unresponsive]
        for _ in range(TRIES):
            if left:
                results |= send(left).wait(wake)
                left = [query for query in left if query not in results]
        unresponsive.update(host for host, _ in left)
    return [results.get(query) for query in queries]
