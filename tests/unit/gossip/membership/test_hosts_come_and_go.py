# SPDX-License-Identifier: BSD-2-Clause
"""Tests that hosts are forgotten, and that a clone cannot take the id of a serving host."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import Drain, DuplicateHost, ForgetMember, Leave, MemberState
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop, event

ELSEWHERE = "10.8.0.99"


def members(host: ScriptedHost) -> dict[int, tuple[str, MemberState]]:
    return {member.host: (str(member.address), member.state) for member in host.core.members()}


def refusals(host: ScriptedHost) -> set[str]:
    return {
        event.address[0]
        for event in host.events
        if isinstance(event, DuplicateHost) and event.fatal
    }


def power_off(host: ScriptedHost) -> None:
    host.runs = host.up = False


@pytest.mark.parametrize("down_ms", [0, 3000])
def test_clone_is_refused_while_the_agent_of_the_original_is_down(down_ms: int) -> None:
    pop = ScriptedPop()
    first, _, original = pop.start_all(1, 2, 3)
    pop.happens(original, event(EventKind.OPEN, 7))
    pop.run(100)
    original.runs = False
    pop.run(down_ms)
    clone = pop.start(3, name=ELSEWHERE)
    pop.run(3000)
    assert refusals(clone) == {original.address}
    assert clone.synced() == []
    assert members(first)[3] == (original.address, MemberState.SILENT)
    assert first.owner(7) == 3


def test_original_rejoins_while_a_refused_clone_keeps_sending() -> None:
    pop = ScriptedPop()
    first, _, original = pop.start_all(1, 2, 3)
    original.runs = False
    pop.start(3, name=ELSEWHERE)
    pop.run(2000)
    again = pop.start(3, was_serving=True)
    pop.run(2000)
    assert (again.synced(), refusals(again)) == ([False], set())
    assert members(first)[3] == (original.address, MemberState.ALIVE)


@pytest.mark.parametrize("down_ms", [0, 3000])
def test_host_may_return_with_its_id_at_a_new_address(down_ms: int) -> None:
    pop = ScriptedPop()
    first, _, original = pop.start_all(1, 2, 3)
    power_off(original)
    pop.run(down_ms)
    moved = pop.start(3, name=ELSEWHERE)
    pop.run(4000)
    assert (moved.synced(), refusals(moved)) == ([False], set())
    assert members(first)[3] == (ELSEWHERE, MemberState.ALIVE)


def test_old_id_does_not_return_when_the_agent_of_a_reimaged_host_stops() -> None:
    pop = ScriptedPop()
    first, _, before = pop.start_all(1, 2, 3)
    reimaged = pop.start(9, name=before.address)
    pop.run(3000)
    assert members(reimaged).keys() == {1, 2}
    reimaged.runs = False
    pop.run(3000)
    assert members(first).keys() == {2, 9}


def test_old_id_of_a_reimaged_host_is_forgotten_without_a_quorum() -> None:
    pop = ScriptedPop()
    first, before = pop.start_all(1, 3)
    before.runs = False
    pop.run(3000)
    assert members(first)[3] == (before.address, MemberState.SILENT)
    pop.start(9, name=before.address)
    pop.run(5000)
    assert members(first).keys() == {9}


@pytest.mark.parametrize("leaves", [False, True])
def test_host_is_forgotten_after_the_configured_time_and_may_return(leaves: bool) -> None:
    pop = ScriptedPop(replace(Timing().with_flush_interval(1), forget_ms=20_000))
    first, _, third = pop.start_all(1, 2, 3)
    if leaves:
        third.core.handle_event(Leave(), pop.now)
        pop.run(10)
    power_off(third)
    pop.run(19_000)
    assert 3 in members(first)
    pop.run(3000)
    assert 3 not in members(first)
    again = pop.start(3)
    pop.run(1500)
    pop.happens(again, event(EventKind.OPEN, 7))
    pop.run(100)
    assert (first.owner(7), first.answers(7)) == (3, False)


def test_forget_reaches_all_hosts_and_spares_a_live_one() -> None:
    pop = ScriptedPop()
    first, second, third = pop.start_all(1, 2, 3)
    power_off(third)
    pop.run(3000)
    for host in (1, 3):
        second.core.handle_event(ForgetMember(host), pop.now)
    pop.run(100)
    assert (members(first).keys(), members(second).keys()) == ({2}, {1})


def test_drain_is_remembered_until_the_host_serves_again() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    second.core.handle_event(Drain(), pop.now)
    pop.run(100)
    power_off(second)
    pop.run(3000)
    assert [(member.state, member.was_draining) for member in first.core.members()] == [
        (MemberState.DEAD, True)
    ]
    pop.start(2)
    pop.run(1500)
    assert not first.core.members()[0].was_draining


def test_newcomer_that_must_wait_for_its_id_is_challenged_only_once() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    # The newcomer never learns that its id is taken, and so it keeps sending.
    clone = pop.start(2, name="10.8.0.9")

    def loses(source: str, target: str, _data: bytes) -> bool:
        is_proven = first.core.counters.held_incarnation > 0
        return {source, target} == {second.address, clone.address} or (
            is_proven and target == clone.address
        )

    pop.loses = loses
    pop.run(1000)
    before = first.core.counters
    pop.run(10_000)
    assert first.core.counters.held_incarnation > before.held_incarnation > 0
    assert first.core.counters.unproven == before.unproven


def test_host_that_was_just_declared_dead_is_not_probed_at_once() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    second.runs = second.up = False
    while MemberState.DEAD not in first.states(2):
        probes = first.core.counters.probes_wanted
        pop.run(1)
    pop.run(100)
    assert first.core.counters.probes_wanted == probes
