# SPDX-License-Identifier: BSD-2-Clause
"""Counts the socket queries of one host in a POP of 200, while another host's agent is down."""

from __future__ import annotations

from copy import copy
from itertools import count

import pytest

from pyxdp_gossip.event_records import EventKind, EventRecord, KernelView
from pyxdp_gossip.gossip.events import Misses, ResetWanted, SocketQueryAnswered, SocketQueryWanted
from pyxdp_gossip.gossip.reset.pending import PendingChecks
from tests.unit.gossip.reset.settled_pop import settled
from tests.unit.gossip.scripted_pop import event
from tools.sim.host import client_of

PEERS = 199
STEP_MS = 50
STEPS = 20


class LargePop:
    """Two hosts, of which the second has no agent, and answers the queries of `PEERS` hosts."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._pop, (self.host, self.peer) = settled(1, 2)
        self.peer.runs = False
        self._pop.run(2 * self._pop.timing.silence_ms)
        self._scanned = count(1000)
        others, peers = PendingChecks.others, []

        def many(pending: PendingChecks) -> list[object]:
            while len(peers) < PEERS:
                peers.append(copy(others(pending)[0]))
                peers[-1].host = 1 + len(peers)
            return peers

        monkeypatch.setattr(PendingChecks, "others", many)

    def step(self, *events: Misses | SocketQueryAnswered) -> None:
        for arrived in events:
            self.host.core.handle_event(arrived, self._pop.now)
        self._pop.run(STEP_MS)

    def finish(self) -> None:
        """Runs the admitted checks, each of which takes the simulated agent 40 ms."""
        self._pop.run(1000)

    def scan(self, *, has_data: bool = False) -> Misses:
        records = (event(EventKind.MISS, next(self._scanned)) for _ in range(50))
        return Misses(b"".join(row.as_miss(needs_agent=not has_data).pack() for row in records))


@pytest.mark.parametrize("arrives_locally", [True, False])
def test_twenty_stale_clients_a_second_are_reset_during_a_scan(
    monkeypatch: pytest.MonkeyPatch, arrives_locally: bool
) -> None:
    pop = LargePop(monkeypatch)
    for _ in range(3):
        pop.step(pop.scan())
    for client in range(STEPS):
        local = Misses(event(EventKind.MISS, client).pack())
        remote = Misses(
            event(EventKind.RETRANSMIT_REMOTE, client, host=2).pack(), are_repeated=True
        )
        pop.step(pop.scan(), local if arrives_locally else remote)
    pop.finish()
    resets = [row.record for row in pop.host.events if isinstance(row, ResetWanted)]
    assert {client_of(EventRecord.unpack(record)) for record in resets} >= set(range(STEPS))


@pytest.mark.parametrize(("has_data", "sessions"), [(False, 10 + 6), (True, 20 + 36)])
def test_queries_of_a_storm_stay_within_a_burst_and_a_second(
    monkeypatch: pytest.MonkeyPatch, has_data: bool, sessions: int
) -> None:
    pop = LargePop(monkeypatch)
    for _ in range(STEPS):
        pop.step(pop.scan(has_data=has_data))
    pop.finish()
    queries = sum(isinstance(row, SocketQueryWanted) for row in pop.host.events)
    assert sessions * PEERS // 2 < queries <= sessions * PEERS


def test_slow_replies_delay_the_queries_and_cause_no_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    pop, clients, answered = LargePop(monkeypatch), 12, 0
    pop.peer.kernel = None
    pop.step(Misses(b"".join(event(EventKind.MISS, client).pack() for client in range(clients))))
    for _ in range(STEPS):
        queries = [row for row in pop.host.events if isinstance(row, SocketQueryWanted)]
        due = queries[answered : answered + PEERS]
        answered += len(due)
        pop.step(*(SocketQueryAnswered(row.nonce, KernelView.ABSENT) for row in due))
    assert len(queries) == clients * PEERS
    assert pop.host.core.counters.sessions_unowned == clients
