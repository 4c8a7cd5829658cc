# SPDX-License-Identifier: BSD-2-Clause
"""Tests two simulated hosts that do not reach each other for longer than the grace period."""

from __future__ import annotations

from pyxdp_gossip.gossip.paths.detours import Detours
from tests.sim.joined_pop import PROPAGATION_NS, pop_of
from tools.sim.network import MS

OLD, NEW, ENDED = 1, 2, 3


def play():
    """Sends the packets of an old, a new and an ended session of host 2 to host 1."""
    pop = pop_of(3)
    first, second = pop.hosts[1], pop.hosts[2]
    for client in (OLD, ENDED):
        pop.open(client, second)
    pop.run_until(pop.now + PROPAGATION_NS)
    pop.network.cut = {1, 2}
    pop.run_until(pop.now + 2000 * MS)
    pop.open(NEW, second)
    pop.close(ENDED, linger=False)
    pop.packet(ENDED, first)
    reached = set()
    for _ in range(3 * pop.timing.silence_ms // 300):
        pop.run_until(pop.now + 300 * MS)
        for client in (OLD, NEW):
            pop.packet(client, first, is_retransmit=True)
            reached.add(pop.reached)
    return pop, reached


def test_live_sessions_reach_their_owner_and_an_ended_one_is_reset():
    pop, reached = play()
    assert (pop.violations, reached, ENDED in pop.reset_deadline) == ([], {2}, False)


def test_simulator_detects_a_host_that_takes_no_detour(monkeypatch):
    monkeypatch.setattr(Detours, "_is_candidate", lambda _self, _member: False)
    pop, _ = play()
    assert any("was reset by host 1" in violation for violation in pop.violations)
