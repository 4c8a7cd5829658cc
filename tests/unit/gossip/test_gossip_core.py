# SPDX-License-Identifier: BSD-2-Clause
"""Tests the gossip core in a simulated POP: joins, deaths, restarts, services and loss."""

from __future__ import annotations

from itertools import count
from random import Random

import pytest

from pyxdp_gossip._native import HOLD, RESET, RESET_ON_RETRANSMIT
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import (
    Drain,
    DuplicateHost,
    FlushNow,
    Leave,
    MemberState,
    Misdirected,
    Misses,
    ServicesChanged,
    SessionsLost,
    SocketEvents,
    UnknownService,
)
from pyxdp_gossip.gossip.state.member import TRANSITIONS, MemberSignal
from pyxdp_gossip.gossip.wire.codec import encode_message
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import Batch
from tests.unit.gossip.scripted_pop import (
    HTTP,
    HTTPS,
    MS,
    WALL_OFFSET_NS,
    ScriptedHost,
    ScriptedPop,
    event,
)

OPEN, CLOSE, CLAIM = EventKind.OPEN, EventKind.CLOSE, EventKind.CLAIM


def test_lone_host_is_synced_after_a_second() -> None:
    pop = ScriptedPop()
    host = pop.start(1)
    pop.run(990)
    assert host.synced() == []
    pop.run(20)
    assert host.synced() == [False]


def test_hosts_that_start_together_discover_each_other_and_sync() -> None:
    hosts = ScriptedPop().start_all(1, 2, 3, 4)
    for host in hosts:
        assert host.active() == {1, 2, 3, 4}
        assert host.synced() == [False]
        counters = host.core.counters
        assert (counters.batches_missed, counters.shards_retried, counters.stalls) == (0, 0, 0)


def test_open_and_close_reach_all_hosts_within_milliseconds() -> None:
    pop = ScriptedPop()
    first, *_ = pop.start_all(1, 2, 3, 4)
    pop.happens(first, event(OPEN, 7))
    pop.run(2)
    assert list(pop.views(7)) == [1, 1, 1, 1]
    pop.happens(first, event(CLOSE, 7))
    pop.run(3)
    assert list(pop.views(7)) == [None] * 4


def test_opens_within_a_flush_interval_share_a_datagram() -> None:
    pop = ScriptedPop()
    first, _ = pop.start_all(1, 2)
    pop.run(20)  # move to a time between two heartbeats
    core = first.core
    pop.happens(first, event(OPEN, 1))
    pop.now += MS // 4
    pop.happens(first, event(OPEN, 2))
    assert core.datagrams_to_send(pop.now) == []
    assert core.next_timer() == pop.now - MS // 4 + MS
    assert len(core.datagrams_to_send(pop.now + MS)) == 1


def test_pending_records_are_sent_with_the_heartbeat() -> None:
    pop = ScriptedPop(Timing())
    first, second = pop.start_all(1, 2)
    pop.run(100)
    before = first.core.counters
    for client in range(10):
        pop.happens(first, event(OPEN, client))
        pop.run(10)
    pop.run(200)
    after = first.core.counters
    assert [second.owner(client) for client in range(10)] == [1] * 10
    assert after.batches_sent - before.batches_sent <= 2
    assert after.datagrams_out - before.datagrams_out == 3, "one for each 100 ms"


def test_flush_now_sends_pending_records_at_once() -> None:
    pop = ScriptedPop(Timing())
    first, second = pop.start_all(1, 2)
    pop.run(20)
    pop.happens(first, event(OPEN, 1))
    pop.run(5)
    assert second.owner(1) is None
    first.core.handle_event(FlushNow(), pop.now)
    pop.run(2)
    assert second.owner(1) == 1


def test_an_open_and_a_close_in_one_flush_send_nothing() -> None:
    pop = ScriptedPop()
    first, _ = pop.start_all(1, 2)
    sent = first.core.counters.batches_sent
    pop.happens(first, event(OPEN, 1), event(CLOSE, 1))
    pop.run(5)
    assert first.core.counters.batches_sent == sent


def test_more_events_than_a_batch_holds_become_several_batches() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(first, *(event(OPEN, client) for client in range(2000)))
    pop.run(20)
    assert [second.owner(client) for client in range(2000)] == [1] * 2000
    assert second.core.counters.batches_missed == 0


def test_joining_host_exchanges_snapshots_with_all_members() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(first, *(event(OPEN, client) for client in range(3000)))
    pop.run(50)
    third = pop.start(3)
    pop.happens(third, event(OPEN, 9000))
    pop.run(600)
    assert third.synced() == [False]
    assert [third.owner(client) for client in range(3000)] == [1] * 3000
    assert (first.owner(9000), second.owner(9000)) == (3, 3)


def test_incomplete_snapshot_is_repaired_by_pulling_the_missing_buckets() -> None:
    pop = ScriptedPop()
    first = pop.start(1)
    pop.run(1100)
    pop.happens(first, *(event(OPEN, client) for client in range(3000)))
    pop.run(50)
    lost: list[bytes] = []

    def loses(source: str, target: str, data: bytes) -> bool:
        if data[1] == 3 and len(lost) < 3:
            lost.append(data)
            return True
        return False

    pop.loses = loses
    second = pop.start(2)
    pop.run(1500)
    assert second.synced() == [False]
    counters = second.core.counters
    assert (counters.pulls_cut, counters.shards_retried, counters.shards_received) == (1, 0, 0)
    assert counters.buckets_received == 1
    assert [second.owner(client) for client in range(3000)] == [1] * 3000


def test_lost_bucket_request_is_not_retried_as_a_whole_snapshot() -> None:
    pop = ScriptedPop()
    (first,) = pop.start_all(1)
    pop.happens(first, *(event(OPEN, client) for client in range(3000)))
    pop.run(50)
    second, snapshot_datagrams = pop.start(2), count()

    def loses(source: str, _target: str, data: bytes) -> bool:
        """Loses the snapshot's first datagram, and the whole reply to the first bucket request."""
        if source != first.address or data[1] != 3:
            return False
        counters = second.core.counters
        is_first_reply = counters.buckets_pulled > 0 and counters.pulls_cut == 1
        return next(snapshot_datagrams) == 0 or (is_first_reply and not counters.shards_retried)

    pop.loses = loses
    pop.run(3000)
    counters = second.core.counters
    assert (counters.pulls_cut, counters.shards_retried, counters.buckets_received) == (2, 0, 1)
    assert [second.owner(client) for client in range(3000)] == [1] * 3000


def test_join_that_waits_for_a_snapshot_sets_no_timer_in_the_past() -> None:
    """Such a timer would make the agent spin until the snapshot arrives."""
    pop = ScriptedPop()
    pop.start_all(1, 2)
    pop.loses = lambda _source, _target, data: data[1] == 3
    third = pop.start(3)
    pop.run(500)
    third.core.handle_timer(pop.now)
    third.core.datagrams_to_send(pop.now)
    assert (third.active(), third.synced()) == ({1, 2, 3}, [])
    assert third.core.next_timer() > pop.now


def test_stuck_join_reports_partial_and_later_synced() -> None:
    pop = ScriptedPop()
    pop.start(1)
    pop.run(1100)
    pop.loses = lambda source, target, data: data[1] == 3
    second = pop.start(2)
    pop.run(10_100)
    assert second.synced() == [True]
    pop.loses = lambda source, target, data: False
    pop.run(4000)
    assert second.synced() == [True, False]


def test_crashed_host_is_dead_in_a_second_and_its_sessions_are_removed() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5))
    pop.run(10)
    second.runs = second.up = False
    pop.run(1250)
    assert first.states(2)[-2:] == [MemberState.SUSPECT, MemberState.DEAD]
    assert first.owner(5) is None
    assert 2 not in first.active()


def test_a_frozen_agent_is_silent_keeps_its_sessions_and_comes_back() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5))
    pop.run(10)
    second.runs = False
    pop.run(20_000)
    assert first.states(2)[-2:] == [MemberState.SUSPECT, MemberState.SILENT]
    assert first.owner(5) == 2
    second.runs = True
    second.inbox.clear()
    pop.run(300)
    assert first.states(2)[-1] is MemberState.ALIVE
    assert second.core.counters.stalls == 1
    assert MemberState.SUSPECT not in second.states(1)
    assert first.owner(5) == 2


def test_a_silent_host_that_stops_answering_is_dead() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    second.runs = False
    pop.run(2000)
    second.up = False
    pop.run(1000)
    assert first.states(2)[-2:] == [MemberState.SILENT, MemberState.DEAD]


def test_a_newcomer_learns_of_a_silent_host_and_keeps_it_active() -> None:
    pop = ScriptedPop()
    _, second = pop.start_all(1, 2)
    second.runs = False
    pop.run(1000)
    third = pop.start(3)
    pop.run(1500)
    assert third.states(2) == [MemberState.SUSPECT, MemberState.SILENT]
    assert third.active() == {1, 2, 3}
    assert third.synced() == [False]


def test_dead_host_that_returns_is_resynced() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5))
    second.up = False
    pop.loses = lambda source, target, data: source == "10.8.0.2"
    pop.run(1000)
    assert first.states(2)[-1] is MemberState.DEAD
    assert first.owner(5) is None
    pop.loses = lambda source, target, data: False
    pop.run(500)
    assert first.states(2)[-1] is MemberState.ALIVE
    assert first.owner(5) == 2


def test_restarted_agent_keeps_its_sessions_until_its_snapshot_is_complete() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5), event(OPEN, 6))
    pop.run(10)
    second.runs = False
    pop.run(50)
    again = pop.start(2)
    pop.happens(again, event(OPEN, 5))  # session 6 closed while the agent was down
    for _ in range(1000):
        pop.run(1)
        assert first.owner(5) == 2
    assert first.owner(6) is None
    assert MemberState.DEAD not in first.states(2)
    assert again.synced() == [False]
    assert not any(isinstance(row, DuplicateHost) for row in again.events)


def test_late_datagrams_of_an_earlier_incarnation_are_ignored() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.delay = lambda source, target, data: 3000 if source == "10.8.0.2" else 0
    pop.happens(second, event(OPEN, 5))
    pop.run(1)
    pop.delay = lambda source, target, data: 0
    second.runs = False
    pop.start(2)
    pop.run(2000)
    assert first.core.counters.old_incarnation == 0
    pop.run(1500)
    assert first.core.counters.old_incarnation > 0
    assert first.owner(5) is None


def test_a_host_that_leaves_is_gone_at_once() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5))
    pop.run(10)
    second.core.handle_event(Leave(), pop.now)
    pop.run(5)
    assert first.states(2)[-1] is MemberState.LEFT
    assert first.owner(5) is None
    pop.run(2000)
    assert first.states(2)[-1] is MemberState.LEFT
    assert second.core.next_timer() is None


def test_a_host_that_left_may_come_again() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    second.core.handle_event(Leave(), pop.now)
    pop.run(5)
    again = pop.start(2)
    pop.happens(again, event(OPEN, 5))
    pop.run(600)
    assert first.states(2)[-1] is MemberState.ALIVE
    assert first.owner(5) == 2


def test_draining_host_announces_it_and_keeps_its_sessions() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5))
    second.core.handle_event(Drain(), pop.now)
    pop.run(5)
    assert first.states(2)[-1] is MemberState.DRAINING
    assert first.owner(5) == 2


def duplicates(host: ScriptedHost) -> set[bool]:
    return {row.fatal for row in host.events if isinstance(row, DuplicateHost)}


def start_with_an_earlier_clock(pop: ScriptedPop, host: int, name: str) -> ScriptedHost:
    pop.starts = 0  # The simulator derives an incarnation's clock from this counter.
    return pop.start(host, name=name)


def test_a_host_that_reboots_with_an_earlier_clock_is_a_member_again() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.run(1500)
    second.runs = second.up = False
    pop.run(2000)
    again = start_with_an_earlier_clock(pop, 2, "10.8.0.2")
    pop.happens(again, event(OPEN, 5))
    pop.run(2000)
    assert first.states(2)[-2:] == [MemberState.DEAD, MemberState.ALIVE]
    assert first.owner(5) == 2


@pytest.mark.parametrize("clock", ["earlier", "later"])
def test_duplicate_id_stops_the_newcomer_and_warns_the_older_host(clock: str) -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5))
    pop.run(1500)
    start = start_with_an_earlier_clock if clock == "earlier" else ScriptedPop.start
    newcomer = start(pop, 2, name="10.8.0.22")
    pop.run(1000)
    assert [duplicates(host) for host in (newcomer, second, first)] == [{True}, {False}, set()]
    newcomer.runs = False
    pop.run(2000)
    assert first.owner(5) == 2
    assert first.states(2)[-1] is MemberState.ALIVE


def test_replayed_datagram_changes_nothing() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5))
    pop.run(10)
    pop.happens(second, event(CLOSE, 5))
    pop.run(10)
    before = first.core.counters
    for data in pop.recorded:
        first.core.receive_datagram(data, ("10.8.0.66", 7946), pop.now)
    after = first.core.counters
    assert first.owner(5) is None
    assert after.replayed - before.replayed > 0
    assert after.records_applied == before.records_applied


def test_lost_batches_are_detected_by_the_heartbeat_and_counted() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.loses = lambda source, target, data: source == "10.8.0.2"
    for client in range(3):
        pop.happens(second, event(OPEN, client))
        pop.run(3)
    pop.loses = lambda source, target, data: False
    pop.run(150)
    assert first.core.counters.batches_missed == 3
    pop.happens(second, event(OPEN, 9))
    pop.run(5)
    assert first.core.counters.batches_missed == 3
    assert first.owner(9) == 2


def test_services_are_translated_by_the_receiver() -> None:
    pop = ScriptedPop()
    first = pop.start(1, services={0: HTTPS, 1: HTTP})
    second = pop.start(2, services={5: HTTP, 9: HTTPS})
    pop.run(1500)
    pop.happens(first, event(OPEN, 7, slot=1))
    pop.run(5)
    assert second.owner(7, slot=5) == 1
    assert second.owner(7, slot=9) is None


def test_unknown_service_is_reported_and_synced_after_a_reload() -> None:
    pop = ScriptedPop()
    first = pop.start(1, services={0: HTTPS, 1: HTTP})
    second = pop.start(2, services={0: HTTPS})
    pop.run(1500)
    pop.happens(first, event(OPEN, 7, slot=1))
    pop.run(5)
    assert any(isinstance(row, UnknownService) for row in second.events)
    assert second.core.counters.records_unknown_service == 1
    second.core.handle_event(ServicesChanged({0: HTTPS, 1: HTTP}), pop.now)
    pop.run(100)
    assert second.owner(7, slot=1) == 1


def test_reload_at_the_sender_syncs_the_new_services_sessions() -> None:
    pop = ScriptedPop()
    first = pop.start(1, services={0: HTTPS})
    second = pop.start(2)
    pop.run(1500)
    # This happens before host 1 has announced which service slot 1 is.
    pop.happens(first, event(OPEN, 7, slot=1))
    pop.run(5)
    first.core.handle_event(ServicesChanged({0: HTTPS, 1: HTTP}), pop.now)
    pop.run(100)
    assert second.owner(7, slot=1) == 1


def test_new_service_is_announced_before_its_first_session() -> None:
    pop = ScriptedPop()
    first = pop.start(1, services={0: HTTPS})
    second = pop.start(2)
    pop.run(1500)
    first.core.handle_event(ServicesChanged({0: HTTPS, 1: HTTP}), pop.now)
    pop.happens(first, event(OPEN, 7, slot=1))
    pop.run(5)
    assert second.owner(7, slot=1) == 1
    assert second.core.counters.records_unknown_service == 0


def test_reload_pulls_snapshots_only_from_hosts_with_the_new_service() -> None:
    pop = ScriptedPop()
    first = pop.start(1, services={0: HTTPS})
    second = pop.start(2, services={0: HTTPS, 1: HTTP})
    third = pop.start(3, services={0: HTTPS})
    pop.run(1500)
    before = [host.core.counters.shards_sent for host in (second, third)]
    first.core.handle_event(ServicesChanged({0: HTTPS, 1: HTTP}), pop.now)
    pop.run(100)
    after = [host.core.counters.shards_sent for host in (second, third)]
    assert after == [before[0] + 1, before[1]]


def test_a_clock_far_ahead_is_not_followed() -> None:
    pop = ScriptedPop()
    first = pop.start(1)
    second = pop.start(2, wall=WALL_OFFSET_NS + 3_600_000_000_000)
    pop.run(1500)
    pop.happens(second, event(OPEN, 5))
    pop.run(5)
    assert first.core.counters.clock_refused == 1
    assert first.owner(5) == 2
    entry = first.table.get(event(OPEN, 5).key)
    assert entry is not None
    assert entry.opened_at < WALL_OFFSET_NS + 3_000_000_000


def test_hosts_with_and_without_keys_refuse_each_other() -> None:
    pop = ScriptedPop()
    first = pop.start(1)
    second = pop.start(2, keys=())
    pop.run(1500)
    assert first.active() == {1}
    assert second.active() == {2}
    assert first.core.counters.plain_refused > 0
    assert second.core.counters.sealed_refused > 0


def test_hosts_without_keys_form_a_pop() -> None:
    pop = ScriptedPop()
    first, second = pop.start(1, keys=()), pop.start(2, keys=())
    pop.run(1500)
    assert first.active() == second.active() == {1, 2}


def test_all_hosts_join_despite_losing_a_third_of_the_datagrams() -> None:
    pop = ScriptedPop()
    random = Random(1)
    pop.loses = lambda _source, _target, _data: random.random() < 1 / 3
    hosts = [pop.start(host) for host in (1, 2, 3)]
    for host in hosts:
        host.up = True
    pop.run(6000)
    for host in hosts:
        assert host.active() == {1, 2, 3}
        assert False in host.synced()


def test_partial_event_record_raises_value_error() -> None:
    host = ScriptedPop().start(1)
    for wrong in (SocketEvents(b"x"), Misses(b"x"), Misdirected(b"x")):
        with pytest.raises(ValueError, match="multiple of 40"):
            host.core.handle_event(wrong, 0)


def test_records_that_the_codec_cannot_read_are_counted() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    broken = bytes.fromhex("10000003010203")
    pop.forge(second, DatagramType.LOG, encode_message(Batch(1, WALL_OFFSET_NS)) + broken)
    pop.run(5)
    assert first.core.counters.malformed_records == 1


def test_next_timer_is_in_the_future_after_handling_the_timer() -> None:
    pop = ScriptedPop()
    for host in pop.start_all(1, 2, 3):
        host.core.handle_timer(pop.now)
        host.core.datagrams_to_send(pop.now)
        timer = host.core.next_timer()
        assert timer is not None
        assert timer > pop.now


def test_only_a_restart_brings_back_a_host_that_left() -> None:
    from_left = {signal for (state, signal) in TRANSITIONS if state is MemberState.LEFT}
    assert from_left == {MemberSignal.RESTARTED}


def test_dead_hosts_clients_must_retransmit_while_another_agent_is_down() -> None:
    pop = ScriptedPop()
    first, second, third, _ = pop.start_all(1, 2, 3, 4)
    third.runs = False
    pop.run(1500)
    second.runs = second.up = False
    pop.run(5000)
    before = [row.fate for row in first.losses(2)]
    assert (before[-1], before.count(RESET)) == (RESET_ON_RETRANSMIT, 0)
    third = pop.start(3, adopted=third)
    pop.run(1500)
    assert [row.fate for row in first.losses(2)] == [*before, RESET]
    third.runs = False
    pop.run(1500)
    assert first.states(3)[-1] is MemberState.SILENT
    third.runs = True
    pop.run(1500)
    assert first.states(3)[-1] is MemberState.ALIVE
    assert [row.fate for row in first.losses(2)] == [*before, RESET, RESET_ON_RETRANSMIT, RESET]


def test_dead_hosts_clients_are_reset_when_it_restarts() -> None:
    """Their packets reached no host meanwhile, and their next retransmission may be far off."""
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(OPEN, 5))
    pop.run(10)
    second.runs = second.up = False
    pop.run(1500)
    assert first.losses(2) == [SessionsLost(2, HOLD, was_dead=True)]
    pop.start(2)
    pop.run(1500)
    assert first.losses(2)[-1] == SessionsLost(2, RESET, was_dead=True)
