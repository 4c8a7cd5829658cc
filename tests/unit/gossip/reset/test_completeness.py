# SPDX-License-Identifier: BSD-2-Clause
"""Tests that, in a storm of misses, tables count as complete only if nothing suggests a gap."""

from __future__ import annotations

from functools import partial

import pytest

from pyxdp_gossip.event_records import EventKind, KernelView
from pyxdp_gossip.gossip.events import Misses, TablesComplete
from pyxdp_gossip.gossip.wire.header import DatagramType, decode_header
from tests.unit.gossip.reset.settled_pop import miss, settled
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop, event

STORM = range(100_000, 101_000)


def storm(pop: ScriptedPop, host: ScriptedHost) -> list[int]:
    """Injects a storm of misses, and returns the times as of which the tables were complete."""
    host.events.clear()
    records = b"".join(event(EventKind.MISS, client).pack() for client in STORM)
    host.core.handle_event(Misses(records), pop.now)
    pop.run(700)
    return [event.as_of for event in host.events if isinstance(event, TablesComplete)]


def test_healthy_tables_are_complete_as_of_the_storms_beginning() -> None:
    pop, (first, second, _) = settled(1, 2, 3)
    pop.happens(second, event(EventKind.OPEN, 5))
    began = pop.now
    assert max(storm(pop, first)) >= began


def test_single_miss_starts_no_completeness_check() -> None:
    pop, (first, _) = settled(1, 2)
    miss(pop, first, 5)
    pop.run(1000)
    assert not any(isinstance(event, TablesComplete) for event in first.events)


@pytest.mark.parametrize("stopped_for_ms", [0, 2000])
def test_tables_are_incomplete_from_the_time_another_agent_stops(stopped_for_ms: int) -> None:
    pop, (first, _, third) = settled(1, 2, 3)
    third.runs, stopped_at = False, pop.now
    pop.run(stopped_for_ms)
    reported = storm(pop, first)
    assert max(reported) < stopped_at if not stopped_for_ms else not reported


def test_tables_of_a_newly_started_agent_are_incomplete() -> None:
    pop = ScriptedPop()
    first, _ = pop.start_all(1, 2)
    assert first.synced() == [False]
    assert not storm(pop, first)


def test_tables_are_incomplete_after_a_lost_batch() -> None:
    pop, (first, second) = settled(1, 2)
    opened = event(EventKind.OPEN, 5)
    pop.happens(second, event(EventKind.OPEN, 6))
    pop.run(pop.timing.heartbeat_ms)
    heartbeat = min(map(len, pop.recorded[-2:]))
    pop.loses = lambda source, _target, data: source == second.address and len(data) != heartbeat
    pop.happens(second, opened)
    opened_at = pop.now
    reported = storm(pop, first)
    assert first.owner(5) is None
    assert first.core.counters.batches_missed == 1
    assert all(as_of < opened_at for as_of in reported)


@pytest.mark.parametrize("are_own", [False, True])
def test_a_full_table_is_not_complete(are_own: bool) -> None:
    """If the host's own sessions fill the table, no other host's digest reveals it."""
    pop, (first, second) = settled(1, 2)
    owner = first if are_own else second
    for start in range(0, first.table.capacity + 1, 1000):
        pop.happens(owner, *(event(EventKind.OPEN, start + offset) for offset in range(1000)))
        pop.run(10)
    assert first.table.refused
    assert not storm(pop, first)


def test_table_that_refused_an_entry_is_complete_again_once_it_has_room() -> None:
    pop, (first, second) = settled(1, 2)
    for kind in (EventKind.OPEN, EventKind.CLOSE):
        for start in range(0, first.table.capacity + 1, 1000):
            pop.happens(second, *(event(kind, start + offset) for offset in range(1000)))
            pop.run(10)
        pop.run(1000)
    assert first.table.refused
    for _ in range(20):
        if storm(pop, first):
            return
    pytest.fail("the table stayed incomplete")


def test_tables_are_incomplete_if_a_query_finds_an_unlisted_session() -> None:
    """This happens, for example, if a proxy's accept queue is full."""
    pop, (first, second) = settled(1, 2)
    second.kernel = {STORM[0]: KernelView.TRANSIENT}
    began = pop.now
    assert max(storm(pop, first)) < began


@pytest.mark.parametrize("heartbeats", [4, 5])
def test_tables_are_incomplete_exactly_while_a_digest_differs(heartbeats: int) -> None:
    """The repair is blocked, so only a heartbeat with a matching digest can end the mismatch.

    The fast path does not end mismatches, so the peer must stay on the slow path until then.
    """
    pop, (first, second) = settled(1, 2)
    clear_digest = partial(first.core._parts.peer_logs._log.begin_owner, 2, second.envelope.salt)
    pop.happens(second, event(EventKind.OPEN, 5))
    pop.run(pop.timing.heartbeat_ms)
    pop.loses = lambda _source, _target, data: decode_header(data).type is not DatagramType.LOG
    clear_digest()
    pop.run(heartbeats * pop.timing.heartbeat_ms)
    assert not storm(pop, first)
    pop.happens(second, event(EventKind.CLOSE, 5))
    pop.run(pop.timing.heartbeat_ms)
    clear_digest()  # both hosts now count no session
    pop.run(pop.timing.silence_ms)
    assert storm(pop, first)
