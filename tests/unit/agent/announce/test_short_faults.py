# SPDX-License-Identifier: BSD-2-Clause
"""Removes each thing on which a host's rank depends, in a model whose agents are not in step."""

from itertools import count

import pytest

from pyxdp_gossip.agent.announce import debounce
from pyxdp_gossip.linux import cpu_budget
from tests.unit.agent.announce.pop_model import DOWN, UP
from tests.unit.agent.announce.serving_model import STEP_NS, Pop

WAYS = {
    "address": {"address", "listener"},
    "local route": {"local route", "listener"},
    "TPROXY": {"policy rule", "policy route"},
    "DNAT": {"NAT rule"},
    "DNAT of an address": {"NAT rule", "address"},
    "container": {"host route"},
}
FAULTS = [(way, thing) for way, things in WAYS.items() for thing in sorted(things)]
FAULTS.append(("address", "underlay address"))
STARTS = [(1, 1, 1), (1, 2, 3), (1, 14, 28), (38, 19, 1)]  # In steps of 50 ms.
OUT = None, False


def pop_of(monkeypatch, way, starts, check=UP):
    """Host 3 has the VIP as an address, because hosts give way only to a peer that shows it."""
    things = [WAYS[name] | {"underlay address"} for name in (way, way, "address")]
    return Pop(monkeypatch, things, starts, check)


def states_during(pop, thing, seconds):
    """Removes a thing from all hosts that have it, at each phase of their polls."""
    states, hosts = set(), [host for host in pop.hosts if thing in host.things]
    for _ in range(8):
        for host in hosts:
            host.things.remove(thing)
        states |= pop.run(seconds)
        for host in hosts:
            host.things.add(thing)
        states |= pop.run(0.65)
    return states


@pytest.mark.parametrize("check", [UP, DOWN], ids=["checks pass", "checks fail"])
@pytest.mark.parametrize(("way", "thing"), FAULTS)
def test_fault_of_a_second_withdraws_nothing(monkeypatch, way, thing, check):
    for starts in STARTS:
        pop = pop_of(monkeypatch, way, starts, check)
        before = pop.state()
        assert states_during(pop, thing, 1) == {before}


@pytest.mark.parametrize("seconds", [1, 4, 6, 20])
@pytest.mark.parametrize("way", ["address", "DNAT"])
def test_fault_of_any_length_on_all_hosts_leaves_a_route_and_a_file(monkeypatch, way, seconds):
    for starts in STARTS:
        pop = Pop(monkeypatch, [WAYS[way] | {"underlay address"}] * 3, starts)
        for state in states_during(pop, min(WAYS[way]), seconds):
            assert (100, True) in state
            assert seconds > 4 or set(state) == {(100, True)}


@pytest.mark.parametrize(
    ("way", "thing"),
    [each for each in FAULTS if each[0] != "DNAT of an address" and each[1] != "listener"],
)
def test_host_gives_way_if_the_thing_stays_away(monkeypatch, way, thing):
    pop = pop_of(monkeypatch, way, STARTS[2])
    pop.hosts[0].things.remove(thing)
    pop.run(8)
    metric = 100 if thing == "underlay address" else None  # BGP needs that address itself.
    assert pop.state() == ((metric, False), (100, True), (100, True))
    pop.hosts[0].things.add(thing)
    pop.run(3)
    assert set(pop.state()) == {(100, True)}


def test_model_finds_the_withdrawals_without_the_delay(monkeypatch):
    monkeypatch.setattr(debounce, "LOST_AFTER_NS", 0)
    pop = Pop(monkeypatch, [{"NAT rule", "underlay address"}] * 3, STARTS[2])
    assert any(OUT in state for state in states_during(pop, "NAT rule", 1))


def test_policy_tables_are_read_only_where_needed_and_within_a_share_of_the_time(monkeypatch):
    things = [WAYS[way] | {"underlay address"} for way in ("address", "DNAT", "TPROXY")]
    pop = Pop(monkeypatch, things, STARTS[0])
    cpu_budget.time.thread_time_ns = count(step=2 * STEP_NS).__next__  # A read takes 0.1 s.
    for _ in range(80):
        for host in pop.hosts:
            host.things ^= {"neighbour"}
        pop.run(0.25)
    assert pop.reads.keys() == {2}
    assert 1 < pop.reads[2] <= 5
