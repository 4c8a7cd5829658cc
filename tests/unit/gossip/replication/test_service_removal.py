# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a removed service leaves no entries behind, and that its slot can be used again."""

from __future__ import annotations

import pytest

from pyxdp_gossip._native import LINGER
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import ServicesChanged
from pyxdp_gossip.gossip.replication import pruner
from pyxdp_gossip.session import Service
from tests.unit.gossip.scripted_pop import HTTP, HTTPS, LARGE, MS, ScriptedPop, event

OTHER = Service(HTTP.vip, 81, "tcp")


def test_removed_service_loses_its_sessions_and_the_digests_still_agree() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    for host in (first, second):
        pop.happens(host, *(event(EventKind.OPEN, host.id, slot=slot) for slot in (0, 1)))
    pop.run(100)
    first.core.handle_event(ServicesChanged({0: HTTPS}), pop.now)
    pop.run(100)
    assert [first.owner(client, slot=1) for client in (1, 2)] == [None, None]
    assert [second.owner(client, slot=1) for client in (1, 2)] == [None, 2]
    for host in (first, second):
        host.core.handle_event(ServicesChanged({0: HTTPS, 1: OTHER}), pop.now)
    pop.run(100)
    pop.happens(second, event(EventKind.OPEN, 9, slot=1))
    pop.run(3000)
    for host in (first, second):
        assert [host.owner(client) for client in (1, 2)] == [1, 2]
        assert [host.owner(client, slot=1) for client in (1, 2, 9)] == [None, None, 2]
        assert host.core.counters.digests_differ == 0


SESSIONS = 1000


@pytest.fixture
def removing(monkeypatch):
    """A POP whose hosts have removed a service. The first has scanned a part of its large table."""
    monkeypatch.setattr(pruner, "STEPS_PER_TICK", 1)
    monkeypatch.setattr(pruner, "TICK_NS", 300 * MS)  # A scan takes as long as in a large POP.
    pop = ScriptedPop()
    first = pop.start(1, size=LARGE._replace(buckets=1 << 18))
    (second,) = pop.start_all(2)
    pop.happens(second, *(event(EventKind.OPEN, client, slot=1) for client in range(SESSIONS)))
    pop.happens(second, event(EventKind.OPEN, 1))
    pop.run(200)
    for host in (first, second):
        host.core.handle_event(ServicesChanged({0: HTTPS}), pop.now)
    pop.run(100)
    assert SESSIONS / 2 < len(first.table) < SESSIONS
    return pop, first, second


def test_removal_runs_in_steps_and_needs_no_repair(removing):
    pop, first, second = removing
    pop.run(5000)
    assert (len(first.table), first.owner(1)) == (1, 2)
    assert first.log.digest(2) == second.log.digest(2)
    assert first.core.counters.digests_differ == 0


def test_removal_finds_an_entry_behind_its_cursor(removing):
    pop, first, _ = removing
    passed = next(client for client in range(SESSIONS) if first.owner(client, slot=1) is None)
    first.table.put(event(EventKind.OPEN, passed, slot=1).key, 2, flags=LINGER)
    assert first.owner(passed, slot=1) == 2
    pop.run(5000)
    assert first.owner(passed, slot=1) is None


def test_slot_that_is_reused_during_a_removal_has_only_the_new_sessions(removing):
    pop, first, second = removing
    for host in (first, second):
        host.core.handle_event(ServicesChanged({0: HTTPS, 1: OTHER}), pop.now)
    assert len(first.table) == 1
    pop.run(100)
    pop.happens(second, event(EventKind.OPEN, 9, slot=1))
    pop.run(5000)
    assert (len(first.table), first.owner(9, slot=1)) == (2, 2)
    assert first.core.counters.digests_differ == 0


def test_frequent_removals_do_not_stop_repairs(removing):
    pop, first, second = removing
    services = {0: HTTPS} | {slot: Service(HTTP.vip, slot, "tcp") for slot in range(2, 12)}
    for host in (first, second):
        host.core.handle_event(ServicesChanged(services), pop.now)
    pop.run(500)
    first.log.deny(2, 4, event(EventKind.OPEN, 1).key)
    while services.popitem()[0]:
        for host in (first, second):
            host.core.handle_event(ServicesChanged(services), pop.now)
        pop.run(500)
    assert first.owner(1) == 2
