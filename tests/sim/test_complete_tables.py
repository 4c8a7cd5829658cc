# SPDX-License-Identifier: BSD-2-Clause
"""Tests that tables which an agent considers complete hold every session, under any fault."""

from __future__ import annotations

import pytest

from pyxdp_gossip.gossip.reset.completeness import Completeness
from tools.sim.pop import Simulation
from tools.sim.run import simulate

pytestmark = pytest.mark.slow

SEEDS = (*range(5), 35, 38, 47, 55, 99)
"""The last five seeds lose batches. With the last three, the next datagram does not reveal that."""


def missing_session_flags(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Runs all seeds, and returns one flag per check: True if a session was missing.

    Each live session is checked in each iteration of an agent whose tables are complete.
    """
    opened_at: dict[int, int] = {}
    found: list[bool] = []
    establish, take = Simulation._establish, Simulation.drain_core

    def established(pop, client):
        opened_at[client] = pop.now
        establish(pop, client)

    def turned(pop, host, core):
        take(pop, host, core)
        if (as_of := core._parts.admission._completeness.as_of(pop.now)) is not None:
            found.extend(
                host.entry(client) is None
                for client, owner in pop.live.items()
                if owner != host.id
                and client in pop.hosts[owner].sockets
                and opened_at[client] < as_of
                and pop.network.is_reachable(host.id, owner)
            )

    monkeypatch.setattr(Simulation, "_establish", established)
    monkeypatch.setattr(Simulation, "drain_core", turned)
    for seed in SEEDS:
        simulate(4, seed, seconds=8.0)
    return found


def test_complete_tables_lack_no_session(monkeypatch: pytest.MonkeyPatch) -> None:
    found = missing_session_flags(monkeypatch)
    assert (sum(found), len(found) > 10_000) == (0, True)


def test_seeds_produce_logs_with_gaps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Completeness, "_is_synced", lambda _self, member: member.agent_is_running)
    assert any(missing_session_flags(monkeypatch))
