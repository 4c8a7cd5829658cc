# SPDX-License-Identifier: BSD-2-Clause
"""Tests that slow agents and many requests delay snapshots and repairs, but waste no work."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.replication import pruner
from pyxdp_gossip.gossip.wire.header import DatagramType, decode_header
from pyxdp_gossip.session import Service
from tests.unit.gossip.scripted_pop import HTTPS, LARGE, MS, ScriptedHost, ScriptedPop, event

SESSIONS = 1200  # eight datagrams
SLOW = replace(Timing().with_flush_interval(1), shard_burst=1, shard_tick_ms=100)


def is_snapshot(data: bytes) -> bool:
    return decode_header(data).type is DatagramType.SNAPSHOT


def with_sessions(pop: ScriptedPop, **keywords) -> ScriptedHost:
    owner = pop.start(1, **keywords)
    pop.run(1500)
    pop.happens(owner, *(event(EventKind.OPEN, client) for client in range(SESSIONS)))
    pop.run(200)
    return owner


def has_all(host: ScriptedHost) -> bool:
    return all(host.owner(client) == 1 for client in range(SESSIONS))


def test_retry_neither_voids_a_late_reply_nor_restarts_it() -> None:
    pop = ScriptedPop(SLOW)
    owner = with_sessions(pop)
    pop.delay = lambda _source, _target, data: 500 * is_snapshot(data)
    newcomer = pop.start(2)
    pop.run(1400)
    counters = newcomer.core.counters
    assert counters.shards_retried == 1
    assert (counters.shard_datagrams_ignored, counters.records_applied) == (0, SESSIONS)
    assert owner.core.counters.shards_sent == counters.shards_received == 1


@pytest.mark.parametrize("services", [None, {0: HTTPS}], ids=["same services", "fewer services"])
def test_parts_of_two_replies_declare_no_live_session_lost(services) -> None:
    pop = ScriptedPop()
    peer = pop.start(2, services=services)
    with_sessions(pop).runs = False
    pop.run(2000)
    owner, held = pop.start(1), []
    pop.happens(owner, *(event(EventKind.OPEN, client) for client in range(1, SESSIONS)))

    def hold(source: str, _target: str, data: bytes) -> bool:
        if is_held := source == owner.address and is_snapshot(data):
            held.append(data)
        return is_held

    pop.loses = hold
    pop.run(200)
    pop.happens(owner, *(event(EventKind.OPEN, SESSIONS + client) for client in range(40)))
    pop.run(300)
    assert owner.core.counters.shards_sent == 2
    pop.loses = lambda *_: False
    for data in held[:4] + held[5:]:  # The second reply fills the gap in the first.
        peer.core.receive_datagram(data, (owner.address, 7946), pop.now)
    assert {peer.owner(client) for client in range(1, SESSIONS)} == {1}
    pop.run(3000)
    assert list(filter(peer.answers, range(SESSIONS))) == [0]


def test_snapshot_resumes_after_a_pause_of_its_sender() -> None:
    pop = ScriptedPop(SLOW)
    owner = with_sessions(pop)
    newcomer = pop.start(2)
    pop.run(250)
    owner.runs = False
    pop.run(500)
    assert newcomer.core.counters.pulls_cut == 1
    owner.runs = True
    pop.run(1000)
    counters = newcomer.core.counters
    assert (counters.shards_received, counters.records_applied) == (1, SESSIONS)


def test_own_stall_after_reading_the_socket_is_no_timeout() -> None:
    pop = ScriptedPop(SLOW)
    with_sessions(pop)
    newcomer = pop.start(2)
    pop.run(250)
    newcomer.runs = False
    pop.run(400)
    newcomer.core.handle_timer(pop.now)
    newcomer.runs = True
    pop.run(1000)
    assert newcomer.core.counters.pulls_cut == 0
    assert has_all(newcomer)


def test_slow_repair_of_a_busy_host_removes_no_open_session() -> None:
    pop = ScriptedPop(SLOW)
    owner, peer = with_sessions(pop), pop.start(2)
    pop.run(2000)
    for client in range(SESSIONS):
        peer.log.deny(1, 4, event(EventKind.OPEN, client).key)
    for client in range(SESSIONS, SESSIONS + 60):
        pop.happens(owner, event(EventKind.OPEN, client))
        pop.run(50)
    assert (peer.core.counters.buckets_received, peer.core.counters.entries_pruned) == (1, 0)
    assert has_all(peer)


def test_200_requests_delay_no_heartbeat_and_starve_no_stream() -> None:
    pop = ScriptedPop()
    services = {slot: Service(HTTPS.vip, 1 + slot, "tcp") for slot in range(512)}
    core = with_sessions(pop, services=services).core
    for host in range(2, 202):
        core._parts.snapshot_server.start(host, (f"10.8.0.{host}", 7946), 1, pop.now)
    turns: dict[object, list[int]] = {}
    for turn in range(120):  # Each iteration is so slow that a heartbeat is due.
        now = pop.now + (1 + turn) * 300 * MS
        core.handle_timer(now)
        sent = core.datagrams_to_send(now)
        assert len(sent) < 300
        assert not core._outbox
        for destination in {to for to, data in sent if is_snapshot(data)}:
            turns.setdefault(destination, []).append(turn)
    assert core.counters.shards_sent == len(turns) == 200
    assert all(row[-1] - row[0] < len(row) for row in turns.values())


@pytest.mark.parametrize("peers", [2, 12])
def test_repairs_share_their_scans(peers: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruner, "STEPS_PER_TICK", 1)
    monkeypatch.setattr(pruner, "TICK_NS", 300 * MS)  # A scan takes as long as in a large POP.
    pop = ScriptedPop()
    observer = pop.start(99, size=LARGE._replace(buckets=1 << 17))  # Two steps, and one for IPv6.
    hosts = pop.start_all(*range(1, 1 + peers))
    steps, step = [], pruner.Pruner._step

    def count(self: pruner.Pruner) -> None:
        if self is observer.core._parts.pruner:
            steps.append(pop.now)
        step(self)

    monkeypatch.setattr(pruner.Pruner, "_step", count)
    for host in hosts:
        pop.happens(host, event(EventKind.OPEN, host.id))
    pop.run(100)
    for host in hosts:  # The session ends without a CLOSE.
        host.log.deny(host.id, 4, event(EventKind.OPEN, host.id).key)
        pop.happens(host, event(EventKind.OPEN, 100 + host.id))
    pop.run(3000)
    assert observer.core.counters.entries_pruned == peers
    assert observer.core.counters.buckets_received == peers
    assert len(steps) == len(set(steps)) <= 2 * 3


def test_challenges_back_off_while_the_newcomer_is_slow() -> None:
    pop = ScriptedPop()
    (member,) = pop.start_all(1)
    challenges, send = [], (hellos := member.core._parts.join._hellos).challenge
    hellos.challenge = lambda *arguments: (challenges.append(arguments[1]), send(*arguments))
    pop.delay = lambda source, _target, _data: 2000 * (source == member.address)
    pop.start(2)
    pop.run(2100)
    assert 1 < len(challenges) <= 7
    assert len(set(challenges)) == 1
    assert 2 in member.active()
