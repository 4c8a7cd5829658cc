# SPDX-License-Identifier: BSD-2-Clause
"""Tests a host that has started more often than its peers' replay guards can record."""

from __future__ import annotations

import pytest

from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.sealing import MARKS_PER_SENDER, WINDOWS_PER_SENDER
from pyxdp_gossip.gossip.wire.header import decode_header
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop, event

SOURCE = ("10.8.0.2", 7946)


@pytest.fixture
def pop() -> ScriptedPop:
    """Returns a POP in which host 1 has forgotten the first starts of host 2."""
    pop = ScriptedPop()
    pop.start_all(1, 2)
    restart_often(pop)
    return pop


def restart_often(pop: ScriptedPop) -> None:
    """Restarts host 2 until its earlier marks are evicted, and then lets it fail."""
    for _ in range(WINDOWS_PER_SENDER + MARKS_PER_SENDER + 2):
        host = pop.start(2)
        pop.run(20)
    host.runs = host.up = False
    pop.run(5000)


def start_with_an_earlier_clock(pop: ScriptedPop) -> ScriptedHost:
    starts, pop.starts = pop.starts, 0  # The simulator derives the incarnation from this counter.
    host = pop.start(2)
    pop.starts = starts
    return host


def assert_replays_are_refused(pop: ScriptedPop) -> None:
    """Sends all datagrams of host 2 to host 1 again, from the right address."""
    first = pop.hosts["10.8.0.1"]
    recorded = [data for data in pop.recorded if decode_header(data).sender == 2]
    before, states = first.core.counters.replayed, first.states(2)
    for data in recorded * 2:  # The second round follows the challenges that the first one causes.
        first.core.receive_datagram(data, SOURCE, pop.now)
    assert first.core.counters.replayed - before == 2 * len(recorded)
    pop.run(100)
    assert first.states(2) == states


def test_host_with_an_earlier_clock_joins_after_many_starts(pop: ScriptedPop) -> None:
    first, second = pop.hosts["10.8.0.1"], start_with_an_earlier_clock(pop)
    pop.happens(first, event(EventKind.OPEN, 4))
    pop.happens(second, event(EventKind.OPEN, 5))
    pop.run(2000)
    assert first.states(2)[-2:] == [MemberState.DEAD, MemberState.ALIVE]
    assert (second.owner(4), first.owner(5)) == (1, 2)
    assert second.synced() == [False]
    assert_replays_are_refused(pop)


def test_replays_of_forgotten_incarnations_are_refused(pop: ScriptedPop) -> None:
    assert_replays_are_refused(pop)


def test_proof_of_an_earlier_clock_cannot_be_replayed(pop: ScriptedPop) -> None:
    start_with_an_earlier_clock(pop)
    pop.run(2000)
    restart_often(pop)
    assert_replays_are_refused(pop)
