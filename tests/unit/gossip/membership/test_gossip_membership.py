# SPDX-License-Identifier: BSD-2-Clause
"""Tests the failure detector: deaths need a quorum, despite network faults or slow hosts."""

from __future__ import annotations

import itertools

import pytest

from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import PRESETS, Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import (
    Drain,
    KeysChanged,
    MemberState,
    PathChanged,
    ProbeWanted,
    Undrain,
)
from pyxdp_gossip.gossip.membership.heartbeats import SCORE_MAX, LocalHealth
from pyxdp_gossip.gossip.wire.codec import DATAGRAM_MIN, TAG_BYTES, encode_message
from pyxdp_gossip.gossip.wire.header import HEADER, DatagramType, decode_header
from pyxdp_gossip.gossip.wire.messages import Nack
from tests.unit.gossip.scripted_pop import MS, VXLAN, ScriptedHost, ScriptedPop, event

OPEN, CLOSE = EventKind.OPEN, EventKind.CLOSE
ALIVE, SUSPECT = MemberState.ALIVE, MemberState.SUSPECT
SILENT, DEAD = MemberState.SILENT, MemberState.DEAD


def cut(pop: ScriptedPop, *pairs: tuple[ScriptedHost, ScriptedHost]) -> None:
    """Drops all gossip from the first to the second host of each pair, and all their probes."""
    blocked = {(source.address, target.address) for source, target in pairs}
    pop.loses = lambda source, target, _data: (source, target) in blocked
    pop.probe_lost = lambda prober, probed: bool(blocked & {(prober, probed), (probed, prober)})


def both_ways(
    left: list[ScriptedHost], right: list[ScriptedHost]
) -> list[tuple[ScriptedHost, ScriptedHost]]:
    pairs = list(itertools.product(left, right))
    return pairs + [(target, source) for source, target in pairs]


def crash(host: ScriptedHost) -> None:
    host.runs = host.up = False


# ---- failure detection and its timing ----


def milliseconds_to(
    pop: ScriptedPop, host: ScriptedHost, peer: int, state: MemberState, limit_ms: int
) -> int:
    for ms in range(1, limit_ms + 1):
        pop.run(1)
        if host.states(peer)[-1] is state:
            return ms
    raise AssertionError(f"host {peer} is {host.states(peer)[-1]} after {limit_ms} ms")


@pytest.mark.parametrize("preset", ["lan", "loopback"])
@pytest.mark.parametrize("phase", range(0, 300, 60))
def test_death_is_detected_within_the_time_of_the_preset(preset: str, phase: int) -> None:
    timing = PRESETS[preset].with_flush_interval(1)
    pop = ScriptedPop(timing)
    hosts = pop.start_all(1, 2, 3, 4)
    pop.run(phase)
    crash(hosts[3])
    took = milliseconds_to(pop, hosts[0], 4, DEAD, 2000)
    longest = timing.death_ms
    # The last heartbeat precedes the crash by up to one interval. The quorum takes 3 ms more.
    assert longest - timing.heartbeat_ms <= took <= longest + 3
    pop.run(3)
    assert [host.states(4)[-1] for host in hosts[1:3]] == [DEAD, DEAD]


@pytest.mark.parametrize("flush_ms", [1, 100])
def test_lost_heartbeat_makes_no_host_suspect(flush_ms: int) -> None:
    pop = ScriptedPop(Timing().with_flush_interval(flush_ms))
    first, second = pop.start_all(1, 2)
    pop.run(2000)
    sent = 0

    def loses(source: str, _target: str, _data: bytes) -> bool:
        nonlocal sent
        sent += source == second.address
        return source == second.address and sent % 2 == 0

    pop.loses = loses
    pop.run(3000)
    assert sent >= 10
    assert first.states(2) == [ALIVE]


def test_one_observer_alone_is_no_quorum() -> None:
    pop = ScriptedPop()
    hosts = pop.start_all(1, 2, 3, 4, 5)
    # In one direction only: host 1 receives neither gossip nor probe replies from host 5.
    cut(pop, (hosts[4], hosts[0]))
    pop.run(5000)
    assert hosts[0].states(5)[-1] is SUSPECT
    assert hosts[0].active() == {1, 2, 3, 4, 5}
    assert hosts[0].core.counters.accusations_sent > 0
    assert hosts[4].core.counters.refutations > 0
    for other in hosts[1:]:
        assert DEAD not in [state for peer in range(1, 6) for state in other.states(peer)]
    cut(pop)
    pop.run(200)
    assert hosts[0].states(5)[-1] is ALIVE


def test_partly_isolated_host_sends_a_bounded_number_of_accusations() -> None:
    pop = ScriptedPop()
    hosts = [pop.start(host, tunnel_format=VXLAN) for host in range(1, 9)]  # It has no detours.
    pop.run(1500)
    cut(pop, *((other, hosts[0]) for other in hosts[1:6]))
    pop.run(5000)
    assert hosts[0].active() == set(range(1, 9))
    before = hosts[7].core.counters.accusations_received
    pop.run(5000)
    assert 0 < hosts[7].core.counters.accusations_received - before <= 5 * 2 * 5


@pytest.mark.parametrize("count", [3, 5])
def test_hosts_with_a_long_standing_suspicion_count_for_the_quorum(count: int) -> None:
    pop = ScriptedPop()
    *others, last = pop.start_all(*range(1, count + 1))
    cut(pop, *((last, other) for other in others[: (count - 1) // 2]))
    pop.run(5000)
    assert all(other.active() == set(range(1, count + 1)) for other in others)
    crash(last)
    pop.run(2000)
    assert all(other.active() == set(range(1, count)) for other in others)


def test_simultaneous_deaths_are_detected_by_the_survivors() -> None:
    pop = ScriptedPop()
    hosts = pop.start_all(*range(1, 8))
    for host in hosts[2:]:
        crash(host)
    pop.run(1300)
    assert [host.active() for host in hosts[:2]] == [{1, 2}, {1, 2}]


def test_accusations_stop_once_the_hosts_agree_on_a_death() -> None:
    pop = ScriptedPop()
    hosts = pop.start_all(*range(1, 8))
    # The delay is longer than the minimum interval between a host's accusations.
    pop.delay = lambda _source, _target, _data: 60
    crash(hosts[6])
    pop.run(1600)
    accusations = [host.core.counters.accusations_sent for host in hosts[:6]]
    pop.run(1000)
    assert [host.core.counters.accusations_sent for host in hosts[:6]] == accusations
    assert [host.states(7)[-1] for host in hosts[:6]] == [DEAD] * 6


def test_last_survivor_waits_before_declaring_all_others_dead() -> None:
    pop = ScriptedPop()
    hosts = pop.start_all(1, 2, 3)
    for host in hosts[1:]:
        crash(host)
    pop.run(5000)
    assert hosts[0].active() == {1, 2, 3}
    pop.run(Timing().dead_alone_ms)
    assert hosts[0].active() == {1}


def test_death_in_a_pop_of_two_needs_no_extra_wait() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    crash(second)
    pop.run(1120)
    assert first.active() == {1}


def test_isolated_host_keeps_its_members_and_catches_up() -> None:
    pop = ScriptedPop()
    hosts = pop.start_all(1, 2, 3, 4)
    for number, host in enumerate(hosts):
        pop.happens(host, *(event(OPEN, 10 * number + offset) for offset in range(5)))
    pop.run(20)
    cut(pop, *both_ways(hosts[:1], hosts[1:]))
    pop.run(1000)
    pop.happens(hosts[0], event(OPEN, 100), event(CLOSE, 0))
    pop.happens(hosts[1], event(OPEN, 101), event(CLOSE, 10))
    pop.run(1000)
    assert hosts[0].active() == {1, 2, 3, 4}  # the isolated host keeps all members
    assert hosts[1].active() == {2, 3, 4}  # the majority has declared it dead
    cut(pop)
    pop.run(1500)
    for host in hosts:
        assert host.active() == {1, 2, 3, 4}
        known = {client: host.owner(client) for client in range(102) if host.owner(client)}
        assert known == {
            **dict.fromkeys((1, 2, 3, 4, 100), 1),
            **dict.fromkeys((11, 12, 13, 14, 101), 2),
            **dict.fromkeys(range(20, 25), 3),
            **dict.fromkeys(range(30, 35), 4),
        }


def test_two_halves_of_a_pop_find_each_other_again() -> None:
    pop = ScriptedPop()
    hosts = pop.start_all(1, 2, 3, 4)
    pop.happens(hosts[0], event(OPEN, 0))
    pop.happens(hosts[3], event(OPEN, 1))
    pop.run(20)
    cut(pop, *both_ways(hosts[:2], hosts[2:]))
    pop.run(2000)
    assert [host.active() for host in hosts] == [{1, 2}, {1, 2}, {3, 4}, {3, 4}]
    cut(pop)
    pop.run(1500)
    for host in hosts:
        assert (host.active(), host.owner(0), host.owner(1)) == ({1, 2, 3, 4}, 1, 4)


# ---- local health ----


def test_local_health_stretches_timeouts_and_recovers() -> None:
    health = LocalHealth(100 * MS)
    assert health.stretch(300) == 300
    for _ in range(20):
        health.on_heartbeat_sent(51 * MS)
    assert (health.score, health.stretch(300)) == (SCORE_MAX, 300 * (1 + SCORE_MAX))
    for _ in range(SCORE_MAX):
        health.on_heartbeat_sent(0)
    assert health.stretch(300) == 300
    health.on_stall()
    assert health.stretch(300) == 600


def test_repeatedly_stalled_agent_declares_no_host_dead() -> None:
    pop = ScriptedPop()
    first, second, third = pop.start_all(1, 2, 3)
    # The stalled agent reads no probe replies either.
    pop.probe_lost = lambda prober, _asked: prober == first.address
    for _ in range(20):
        first.runs = False
        pop.run(280)
        first.inbox.clear()
        first.runs = True
        pop.run(1)
    assert DEAD not in first.states(2) + first.states(3)
    assert DEAD not in second.states(1) + third.states(1)


@pytest.mark.parametrize("stall_ms", [600, 1000, 2500])
def test_agents_that_always_stall_find_the_dead_host_and_no_other(stall_ms: int) -> None:
    pop = ScriptedPop(timing=PRESETS["lan"])
    first, second, third, fourth = pop.start_all(1, 2, 3, 4)
    fourth.runs = False  # Its XDP program still replies to probes.
    for iteration in range(50):
        if iteration == 25:
            crash(third)
        first.runs = second.runs = False
        pop.run(stall_ms)
        first.runs = second.runs = True
        pop.run(5)
    assert first.states(3)[-1] is second.states(3)[-1] is DEAD
    assert DEAD not in first.states(2) + second.states(1) + first.states(4) + second.states(4)


def test_agent_that_is_always_late_outlasts_a_short_outage_but_finds_a_crash() -> None:
    pop = ScriptedPop(timing=PRESETS["lan"])
    first, second = pop.start_all(1, 2)

    def run_late(seconds: int) -> None:
        for _ in range(seconds):
            first.runs = False
            pop.run(995)
            first.runs = True
            pop.run(5)

    run_late(20)
    crash(second)
    run_late(4)  # A punctual agent would have declared the host dead by now.
    second.runs = second.up = True
    run_late(10)
    assert DEAD not in first.states(2)
    crash(second)
    run_late(8)
    assert first.states(2)[-1] is DEAD


# ---- replay protection ----


def test_replay_does_not_introduce_a_dead_host_to_a_newcomer() -> None:
    pop = ScriptedPop()
    _first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 0))
    pop.run(500)
    recorded = [data for data in pop.recorded if decode_header(data).sender == 2]
    del pop.hosts[second.address]
    crash(second)
    pop.run(1000)
    newcomer = pop.start(3)
    for data in recorded:
        newcomer.core.receive_datagram(data, (second.address, 7946), pop.now)
    pop.run(1500)
    assert newcomer.synced() == [False]
    assert newcomer.active() == {1, 3}
    assert newcomer.owner(0) is None
    assert newcomer.states(2) == []
    assert newcomer.core.counters.unproven > 0


def test_replay_of_a_later_incarnation_does_not_replace_an_earlier_one() -> None:
    """Host 1 missed an incarnation entirely, which has ended when its datagrams are replayed."""
    pop = ScriptedPop()
    first, second, third = pop.start_all(1, 2, 3)
    pop.happens(second, event(OPEN, 0))
    pop.run(20)
    cut(pop, *both_ways([first], [second]))
    again = pop.start(2)
    pop.happens(again, event(OPEN, 1))
    pop.run(300)
    recorded = [data for data in pop.recorded if decode_header(data).salt >> 32 == 4]
    crash(again)
    cut(pop)
    assert recorded
    for data in recorded:
        first.core.receive_datagram(data, (second.address, 7946), pop.now)
    pop.run(50)
    assert (first.owner(0), first.owner(1)) == (2, None)
    assert third.owner(1) == 2


def test_unproven_incarnation_gets_no_snapshot() -> None:
    pop = ScriptedPop()
    first = pop.start(1)
    pop.run(1100)
    pop.happens(first, *(event(OPEN, client) for client in range(3000)))
    pop.run(50)
    second = pop.start(2)
    pop.loses = lambda source, _target, _data: source == first.address
    pop.run(50)
    before = first.core.counters.datagrams_out
    hellos = [data for data in pop.recorded if decode_header(data).sender == 2]
    crash(second)
    pop.run(10)
    for data in hellos * 10:
        first.core.receive_datagram(data, ("203.0.113.66", 7946), pop.now)
    pop.run(10)
    assert first.core.counters.shards_sent == 0
    # Only heartbeats and a service list are sent.
    assert first.core.counters.datagrams_out - before <= 4


def test_replayed_incarnation_with_a_later_clock_does_not_block_the_real_one() -> None:
    pop = ScriptedPop()
    pop.starts = 100
    first = pop.start(1)
    later = pop.start(2)
    pop.loses = lambda *_: True
    pop.run(300)
    recorded = [data for data in pop.recorded if decode_header(data).sender == 2]
    crash(later)
    pop.starts = 10  # the host's clock has gone back
    second = pop.start(2)
    pop.loses = lambda *_: False
    first.core.receive_datagram(recorded[0], (second.address, 7946), pop.now)
    pop.run(4000)
    assert first.states(2) == [ALIVE]
    assert first.active() == {1, 2}


def test_probe_nonces_are_unpredictable() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    crash(second)
    pop.run(1080)
    nonces = [row.nonce for row in first.events if isinstance(row, ProbeWanted)]
    assert len(set(nonces)) == len(nonces) >= 3
    steps = {later - earlier for earlier, later in itertools.pairwise(nonces)}
    assert len(steps) == len(nonces) - 1
    assert not steps & {0, 1}


def test_replay_from_another_address_gets_no_reply() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(first, *(event(OPEN, client) for client in range(50)))
    pop.run(20)
    kept_back: list[bytes] = []
    pop.loses = lambda source, _target, data: (
        source == second.address and not kept_back.append(data)
    )
    pop.forge(second, DatagramType.LOG, encode_message(Nack(((1, 1),))), first)
    pop.run(150)
    assert len(kept_back) >= 2  # the NACK and a heartbeat
    before = first.core.counters
    for data in kept_back:
        first.core.receive_datagram(data, ("203.0.113.66", 7946), pop.now)
    assert first.core.counters.wrong_source == len(kept_back)
    sent = [target for target, _ in first.core.datagrams_to_send(pop.now) if target is not None]
    assert ("203.0.113.66", 7946) not in sent
    assert first.core.counters.repairs_unicast == before.repairs_unicast


# ---- keys, versions, paths ----

OLD, NEW = Key(1, bytes(range(32))), Key(2, bytes(range(1, 33)))


def test_keys_rotate_on_a_live_group_without_losing_a_batch() -> None:
    pop = ScriptedPop()
    hosts = [pop.start(host, keys=(OLD,)) for host in (1, 2, 3)]
    pop.run(1500)
    client = 0
    for ring in ((OLD, NEW), (NEW, OLD), (NEW,)):
        for host in hosts:
            host.core.handle_event(KeysChanged(ring), pop.now)
            for source in hosts:
                pop.happens(source, event(OPEN, client))
                client += 1
                pop.run(2)
    pop.run(5)
    for host in hosts:
        assert [host.owner(other) for other in range(client)] == [
            other % 3 + 1 for other in range(client)
        ]
        counters = host.core.counters
        assert (counters.unknown_key, counters.bad_seal, counters.batches_missed) == (0, 0, 0)
    late = pop.start(4, keys=(OLD,))
    pop.run(1500)
    assert late.active() == {4}  # the other hosts have dropped the old key
    assert hosts[0].core.counters.unknown_key > 0


def test_empty_key_ring_raises_value_error() -> None:
    pop = ScriptedPop()
    host = pop.start(1)
    with pytest.raises(ValueError, match="expected 1 or more"):
        host.core.handle_event(KeysChanged(()), pop.now)


def test_datagrams_fit_the_path() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    first.core.handle_event(PathChanged(1232), pop.now)  # the payload at IPv6's minimum MTU of 1280
    pop.recorded.clear()
    pop.happens(first, *(event(OPEN, client) for client in range(1000)))
    pop.run(30)
    third = pop.start(3)
    pop.run(1500)
    assert [second.owner(client) for client in range(1000)] == [1] * 1000
    assert [third.owner(client) for client in range(1000)] == [1] * 1000
    sizes = [len(data) for data in pop.recorded if decode_header(data).sender == 1]
    assert 1232 - 8 < max(sizes) <= 1232
    first.core.handle_event(PathChanged(100), pop.now)  # no real network has such a small MTU
    pop.recorded.clear()
    pop.happens(first, *(event(OPEN, 2000 + client) for client in range(1000)))
    pop.run(30)
    sizes = [len(data) for data in pop.recorded if decode_header(data).sender == 1]
    assert max(sizes) <= DATAGRAM_MIN
    assert max(sizes) > HEADER.size + TAG_BYTES


def test_draining_state_is_announced_again_after_a_freeze() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    second.core.handle_event(Drain(), pop.now)
    pop.run(5)
    second.runs = False
    pop.run(2000)
    second.runs = True
    pop.run(200)
    assert first.states(2)[-3:] == [SILENT, ALIVE, MemberState.DRAINING]


def test_undrained_host_is_alive_again() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    second.core.handle_event(Drain(), pop.now)
    pop.run(200)
    second.core.handle_event(Undrain(), pop.now)
    pop.run(200)
    assert first.states(2) == [ALIVE, MemberState.DRAINING, ALIVE]
