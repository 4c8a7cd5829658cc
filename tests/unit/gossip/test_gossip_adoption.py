# SPDX-License-Identifier: BSD-2-Clause
"""Tests a core that adopts its predecessor's tables, whose entries stay valid until a resync."""

from __future__ import annotations

from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import Leave, MemberState
from pyxdp_gossip.gossip.wire.codec import encode_message, encode_section
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import Batch
from tests.unit.gossip.scripted_pop import WALL_OFFSET_NS, ScriptedHost, ScriptedPop, event

OPEN, CLOSE = EventKind.OPEN, EventKind.CLOSE
CLOSE4 = 0x11  # XG_SECTION_CLOSE4
KEPT, ENDED, OWN = 5, 6, 7
"""Three sessions. Host 2 keeps KEPT, and closes ENDED while agent 1 is down. Host 1 has OWN."""


def pop_without_first() -> tuple[ScriptedPop, ScriptedHost, ScriptedHost]:
    """Returns a POP of hosts 1, 2 and 3, in which the agent of host 1 was just killed."""
    pop = ScriptedPop()
    first, second, _ = pop.start_all(1, 2, 3)
    pop.happens(second, event(OPEN, KEPT), event(OPEN, ENDED))
    pop.happens(first, event(OPEN, OWN))
    pop.run(10)
    assert [first.owner(client) for client in (KEPT, ENDED, OWN)] == [2, 2, 1]
    first.runs = False
    return pop, first, second


def run_keeping(pop: ScriptedPop, host: ScriptedHost, ms: int) -> None:
    """Runs the POP, and checks each millisecond that the host still has the owner of KEPT."""
    for _ in range(ms):
        pop.run(1)
        assert host.owner(KEPT) == 2


def test_adopted_entries_count_until_the_owners_snapshot_omits_them() -> None:
    pop, first, second = pop_without_first()
    pop.happens(second, event(CLOSE, ENDED))
    pop.run(50)
    again = pop.start(1, adopted=first)
    assert [again.owner(client) for client in (KEPT, ENDED, OWN)] == [2, 2, None]
    pop.happens(again, event(OPEN, OWN))
    run_keeping(pop, again, 1500)
    assert [again.owner(client) for client in (KEPT, ENDED, OWN)] == [2, None, 1]
    assert again.states(2) == [MemberState.SUSPECT, MemberState.ALIVE]
    assert again.synced() == [False]
    assert second.owner(OWN) == 1


def test_adopted_entries_of_frozen_agents_are_resynced_when_they_resume() -> None:
    pop, first, second = pop_without_first()
    third = pop.hosts["10.8.0.3"]
    pop.happens(second, event(CLOSE, ENDED))
    second.runs = third.runs = False
    again = pop.start(1, adopted=first)
    run_keeping(pop, again, 3000)
    assert again.synced() == [False], "no other host talks: this one is alone"
    assert again.owner(ENDED) == 2
    assert again.states(2) == [MemberState.SUSPECT, MemberState.SILENT]
    second.runs = third.runs = True
    run_keeping(pop, again, 1000)
    assert again.owner(ENDED) is None
    assert again.states(2)[-1] is MemberState.ALIVE
    assert again.active() == {1, 2, 3}


def test_adopted_entries_of_a_host_that_died_are_removed() -> None:
    pop, first, second = pop_without_first()
    second.runs = second.up = False
    again = pop.start(1, adopted=first)
    pop.run(1600)
    assert again.states(2) == [MemberState.SUSPECT, MemberState.DEAD]
    assert again.owner(KEPT) is None
    assert again.active() == {1, 3}


def test_adopted_entries_of_a_host_that_left_are_removed() -> None:
    pop, first, second = pop_without_first()
    second.core.handle_event(Leave(), pop.now)
    pop.run(5)
    second.up = False
    again = pop.start(1, adopted=first)
    pop.run(1000)
    assert again.states(2) == [MemberState.SUSPECT, MemberState.DEAD]
    assert again.owner(KEPT) is None
    assert again.active() == {1, 3}


def test_adopted_entries_of_a_restarted_host_count_until_its_snapshot() -> None:
    pop, first, second = pop_without_first()
    second.runs = False
    pop.run(50)
    restarted = pop.start(2)
    pop.happens(restarted, event(OPEN, KEPT))
    again = pop.start(1, adopted=first)
    run_keeping(pop, again, 1500)
    assert again.owner(ENDED) is None


def test_close_removes_an_adopted_entry_at_any_log_position() -> None:
    pop, first, second = pop_without_first()
    again = pop.start(1, adopted=first)
    pop.loses = lambda source, target, data: data[1] == DatagramType.SNAPSHOT
    pop.run(200)
    assert again.states(2)[-1] is MemberState.ALIVE
    assert again.owner(ENDED) == 2, "no shard came"
    ended = event(CLOSE, ENDED)
    record = (
        ended.address[:4] + ended.client_port.to_bytes(2, "big") + ended.slot.to_bytes(2, "big")
    )
    # This batch number compares as older than the position 0 of an adopted entry.
    batch = Batch(1 << 31, WALL_OFFSET_NS)
    pop.forge(second, DatagramType.LOG, encode_message(batch) + encode_section(CLOSE4, record))
    run_keeping(pop, again, 5)
    assert again.owner(ENDED) is None


def test_claim_of_another_host_replaces_an_adopted_entry() -> None:
    pop, first, second = pop_without_first()
    third = pop.hosts["10.8.0.3"]
    second.runs = False
    pop.happens(third, event(OPEN, ENDED))
    pop.run(10)
    again = pop.start(1, adopted=first)
    assert again.owner(ENDED) == 2
    run_keeping(pop, again, 500)
    assert again.owner(ENDED) == 3


def test_second_restart_before_any_snapshot_loses_nothing() -> None:
    pop, first, second = pop_without_first()
    pop.happens(second, event(CLOSE, ENDED))
    pop.loses = lambda source, target, data: data[1] == DatagramType.SNAPSHOT
    again = pop.start(1, adopted=first)
    run_keeping(pop, again, 300)
    pop.happens(second, event(OPEN, 9))
    run_keeping(pop, again, 10)
    third_start = pop.start(1, adopted=again)
    assert [third_start.owner(client) for client in (KEPT, ENDED, 9)] == [2, 2, 2]
    run_keeping(pop, third_start, 300)
    pop.loses = lambda source, target, data: False
    run_keeping(pop, third_start, 5000)
    assert [third_start.owner(client) for client in (KEPT, ENDED, 9)] == [2, None, 2]
