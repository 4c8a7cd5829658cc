# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a probe which a host could not send is no evidence against its peer."""

from __future__ import annotations

import pytest

from pyxdp_gossip.event_records import KernelView
from pyxdp_gossip.gossip.events import (
    MemberState,
    PathProbesWanted,
    ProbeRefused,
    ProbeWanted,
    ResetWanted,
    SocketQueryWanted,
)
from tests.unit.gossip.reset.settled_pop import miss, settled
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop


def refuse_probes(pop: ScriptedPop, full: ScriptedHost, monkeypatch: pytest.MonkeyPatch) -> None:
    deliver = pop.on_event

    def on_event(host, core, event) -> None:
        if host is full and isinstance(event, ProbeWanted | SocketQueryWanted):
            core.handle_event(ProbeRefused(event.host, event.nonce), pop.now)
        elif host is full and isinstance(event, PathProbesWanted):
            for peer, _ in event.hosts:
                core.handle_event(ProbeRefused(peer), pop.now)
        else:
            deliver(host, core, event)

    monkeypatch.setattr(pop, "on_event", on_event)


@pytest.mark.parametrize("has_gossip", [True, False])
def test_refused_probes_cost_no_peer_its_clients(has_gossip, monkeypatch) -> None:
    pop, (full, owner, _) = settled(1, 2, 3)
    refuse_probes(pop, full, monkeypatch)
    pop.loses = lambda source, target, _: not has_gossip and full.address in (source, target)
    owner.kernel = {5: KernelView.FULL}
    miss(pop, full, 5)
    pop.run(pop.timing.dead_alone_ms + 2 * pop.timing.silence_ms)
    assert full.losses(2) == full.losses(3) == []
    assert full.core.counters.accusations_sent == 0
    assert not any(isinstance(event, ResetWanted) for event in full.events)


def test_refused_probes_do_not_block_the_quorum_against_a_dead_host(monkeypatch) -> None:
    pop, (full, other, dead) = settled(1, 2, 3)
    refuse_probes(pop, full, monkeypatch)
    dead.runs = dead.up = False
    pop.run(pop.timing.silence_ms)
    assert full.states(3)[-1] is other.states(3)[-1] is MemberState.DEAD


def test_refused_probes_resume_and_find_a_dead_host(monkeypatch) -> None:
    pop, (full, dead) = settled(1, 2)
    refuse_probes(pop, full, monkeypatch)
    dead.runs = dead.up = False
    pop.run(pop.timing.silence_ms)
    assert full.states(2)[-1] is MemberState.SUSPECT
    monkeypatch.undo()
    pop.run(pop.timing.silence_ms)
    assert full.states(2)[-1] is MemberState.DEAD
