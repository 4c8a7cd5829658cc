# SPDX-License-Identifier: BSD-2-Clause
"""Confirms that an owner's kernel still has a session, by querying the owner's XDP program."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from typing import Final

from pyxdp_gossip.agent.network.peers import Peers
from pyxdp_gossip.agent.network.probes import Probes
from pyxdp_gossip.event_records import EventRecord
from pyxdp_gossip.gossip.events import SocketQueryAnswered, SocketQueryWanted
from pyxdp_gossip.gossip.reset.socket_queries import TIMEOUT_NS, TRIES
from pyxdp_gossip.session import KernelView, Service
from pyxdp_gossip.units import NS_PER_S

# The number of queries sent at once. The limit leaves capacity for the gossip core's own queries.
BATCH: Final = 256

Query = tuple[int, EventRecord]
"""A host id, and the session to query that host for."""


class OwnerConfirmer:
    """Sends socket queries and resolves their futures, in the agent's thread.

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
        self._waiting: dict[int, Future[bool | None]] = {}  # by nonce

    def query(self, queries: Sequence[Query]) -> list[Future[bool | None]]:
        """Sends the queries, and returns one future for each.

        A future's result is whether the host has a socket for the session, or None if the host is
        not active.
        """
        answers = []
        for host, record in queries:
            answer: Future[bool | None] = Future()
            answers.append(answer)
            if host == self._host:
                answer.set_result(self._has_session(record.pack()))
                continue
            if (member := self._peers.reachable(host)) is None:
                answer.set_result(None)
                continue
            while len(self._waiting) >= BATCH * TRIES:
                del self._waiting[next(iter(self._waiting))]
            nonce = int.from_bytes(os.urandom(8))
            self._waiting[nonce] = answer
            self._probes.send_query(
                SocketQueryWanted(host, member.address, member.tunnel_port, nonce, record.pack()),
                self._services,
            )
        return answers

    def on_reply(self, reply: SocketQueryAnswered) -> bool:
        """Resolves the future for a reply, and returns False if the query is not pending here."""
        answer = self._waiting.pop(reply.nonce, None)
        if answer is not None:
            # The query carries no sequence numbers, so the reply cannot be a full match
            # (KernelView.FULL). Any result except ABSENT therefore counts as a confirmation.
            answer.set_result(reply.view is not KernelView.ABSENT)
        return answer is not None


def confirm(
    queries: Sequence[Query], send: Callable[[Sequence[Query]], list[Future[bool | None]]]
) -> list[bool | None]:
    """Sends queries in batches and waits for the replies. Do not call it in the agent's thread.

    Args:
        queries: any number of queries.
        send: calls `OwnerConfirmer.query` in the agent's thread.

    Returns:
        One result for each query, which is None if the host did not reply.
    """
    answers: dict[Query, bool | None] = {}
    # The hosts that failed to reply. Later batches skip them, to avoid a timeout in every batch.
    unresponsive: set[int] = set()
    for start in range(0, len(queries), BATCH):
        batch = [query for query in queries[start : start + BATCH] if query[0] not in unresponsive]
        for _ in range(TRIES):
            left = [query for query in batch if query not in answers]
            waiting = dict(zip(left, send(left), strict=True))
            wait(waiting.values(), TIMEOUT_NS / NS_PER_S)
            answers.update((query, got.result()) for query, got in waiting.items() if got.done())
        unresponsive.update(host for host, record in batch if (host, record) not in answers)
    return [answers.get(query) for query in queries]
