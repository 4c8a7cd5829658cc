# SPDX-License-Identifier: BSD-2-Clause
"""Tests that simulated hosts use unicast where multicast does not arrive, and only there."""

from __future__ import annotations

from collections import Counter
from ipaddress import IPv4Address

import pytest

from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.gossip.events import DatagramRefused, MemberChanged, MemberState, VmRolledBack
from pyxdp_gossip.gossip.fallback import GREETINGS_PER_S, LEASE_NS
from tests.sim.large_pop import (
    cold_pop,
    converge,
    formed_pop,
    open_sessions,
    partition,
    wrong_views,
)
from tools.sim.host import Host, host_at
from tools.sim.network import MS
from tools.sim.pop import Simulation

SIZES = [
    8,
    pytest.param(40, marks=pytest.mark.slow),
    pytest.param(200, marks=[pytest.mark.full, pytest.mark.timeout(1800)]),
]
ABSENT = 99  # No host has this id.
OTHER_GROUP = IPv4Address("239.192.8.1")
OTHER_KEYS = (Key(2, bytes(range(32))),)


class Watch:
    """Counts the unicast datagrams that the cores address to each host, and their alarms."""

    def __init__(self, pop: Simulation) -> None:
        self.unicast_to: Counter[int] = Counter()
        self.alarms: list[object] = []
        send, on_event = pop.send, pop.on_event

        def count(source, destination, data) -> None:
            if destination:
                self.unicast_to[host_at(destination[0])] += 1
            send(source, destination, data)

        def record(host, core, event) -> None:
            is_failure = isinstance(event, MemberChanged) and event.state is not MemberState.ALIVE
            if is_failure or isinstance(event, VmRolledBack | DatagramRefused):
                self.alarms.append(event)
            on_event(host, core, event)

        pop.send, pop.on_event = count, record


def run(pop: Simulation, ms: int) -> None:
    pop.run_until(pop.now + ms * MS)
    assert not pop.violations


def copies(pop: Simulation) -> set[tuple[int, int]]:
    return {(host.id, peer) for host in pop.hosts.values() if host.runs for peer in host.copies_to}


def all_pairs(pop: Simulation) -> set[tuple[int, int]]:
    return {(one, other) for one in pop.hosts for other in pop.hosts if one != other}


def pop_without_multicast(count: int, **options) -> Simulation:
    pop = formed_pop(count, **options)
    pop.network.without_multicast = set(pop.hosts)
    run(pop, 2000)
    assert copies(pop) == all_pairs(pop)
    return pop


@pytest.mark.parametrize("is_busy", [False, True], ids=["idle", "busy"])
def test_healthy_pop_sends_no_unicast(is_busy: bool) -> None:
    pop = cold_pop(8, seeds=[1])
    converge(pop, limit_s=3)
    run(pop, 1000)
    watch = Watch(pop)
    for _ in range(100):
        if is_busy:
            open_sessions(pop)
        run(pop, 70)
    assert (watch.unicast_to, pop.counts["fallback_changes"]) == ({}, 0)


@pytest.mark.parametrize("count", SIZES)
def test_multicast_stops_and_returns_for_all_hosts_without_a_suspicion(count: int) -> None:
    pop = formed_pop(count)
    watch = Watch(pop)
    pop.network.without_multicast = set(pop.hosts)
    open_sessions(pop)
    run(pop, 1800)
    assert copies(pop) == all_pairs(pop)
    open_sessions(pop)
    converge(pop, limit_s=1)
    changes = pop.counts["fallback_changes"]
    run(pop, LEASE_NS // MS)
    assert pop.counts["fallback_changes"] == changes
    pop.network.heal()
    open_sessions(pop)
    run(pop, LEASE_NS // MS + 1000)
    assert (copies(pop), watch.alarms, pop.differences()) == (set(), [], [])


def test_overloaded_agents_request_no_copies() -> None:
    pop = cold_pop(16)
    for host in pop.hosts.values():
        host.cpu.share = 0.005
    open_sessions(pop)
    converge(pop, limit_s=20)
    assert pop.counts["fallback_changes"] == 0


def test_only_the_host_without_multicast_gets_copies() -> None:
    pop = formed_pop(8)
    watch = Watch(pop)
    pop.network.without_multicast = {3}
    run(pop, 10_000)
    assert (copies(pop), watch.alarms) == ({(host, 3) for host in pop.hosts if host != 3}, [])


def test_copies_continue_while_multicast_comes_and_goes() -> None:
    pop = pop_without_multicast(4)
    for missing in [set(), set(pop.hosts)] * 10:
        pop.network.without_multicast = missing
        for _ in range(15):
            run(pop, 100)
            assert copies(pop) == all_pairs(pop)


@pytest.mark.parametrize("count", SIZES)
@pytest.mark.parametrize("failure", ["frozen", "dead"])
def test_failed_host_gets_few_greetings_and_causes_no_copies(count: int, failure: str) -> None:
    pop = formed_pop(count)
    watch, victim, seconds = Watch(pop), pop.hosts[3], 10
    if failure == "dead":
        victim.crash()
    else:
        victim.frozen = True
    run(pop, seconds * 1000)
    # The pauses double from one heartbeat interval, which takes each host at most six greetings.
    assert watch.unicast_to.pop(victim.id) <= 6 * count + seconds * GREETINGS_PER_S
    # A few late accusers of a dead host get confirmations.
    assert failure == "dead" or not watch.unicast_to
    pop.thaw(victim)
    run(pop, 2000)
    assert pop.counts["fallback_changes"] == 0


@pytest.mark.parametrize("count", [8, pytest.param(40, marks=pytest.mark.slow)])
def test_cold_start_without_multicast_finds_all_hosts_through_one(count: int) -> None:
    pop = cold_pop(count, seeds=[1])
    pop.network.without_multicast = set(pop.hosts)
    open_sessions(pop)
    converge(pop, limit_s=5)
    run(pop, 2000)
    assert (copies(pop), pop.counts["partial"]) == (all_pairs(pop), 0)


def test_seed_host_that_starts_last_connects_the_others() -> None:
    pop = cold_pop(7, seeds=[8])
    pop.network.without_multicast = set(range(1, 9))
    run(pop, 30_000)
    pop.hosts[8] = Host(8, size=pop.hosts[1].size)
    pop.start_agent(pop.hosts[8])
    converge(pop, limit_s=3)


def test_new_host_knows_all_members_when_its_join_ends() -> None:
    pop = pop_without_multicast(12)
    pop.seeds_beside_group = [1]
    new = pop.hosts[13] = Host(13, size=pop.hosts[1].size)
    pop.network.without_multicast.add(new.id)
    pop.start_agent(new)
    while not new.core.joined:
        run(pop, 10)
    assert (wrong_views(pop), pop.counts["partial"]) == ({}, 0)


def test_absent_seed_host_does_not_delay_the_join() -> None:
    def joined_at(seeds: list[int]) -> int:
        pop = cold_pop(4, seeds=seeds)
        while not all(host.core.joined for host in pop.hosts.values()):
            run(pop, 10)
        return pop.now

    assert joined_at([ABSENT]) == joined_at([])


@pytest.mark.parametrize("seed", [None, 1, 3], ids=["dead", "left", "seed left"])
def test_rebooted_host_is_found_before_it_considers_itself_alone(seed: int | None) -> None:
    pop = pop_without_multicast(4, seeds=[seed] if seed else [])
    victim = pop.hosts[3]
    if seed:
        pop.leave(victim)
    victim.crash()
    run(pop, 120_000)
    assert not any(victim.id in pair for pair in copies(pop))
    pop.start_agent(victim)
    while not victim.core.joined:
        run(pop, 10)
    assert victim.core.members()
    converge(pop, limit_s=2)


def test_host_whose_agent_is_down_keeps_its_copies() -> None:
    pop = pop_without_multicast(3)
    pop.hosts[3].kill_agent()
    run(pop, 3 * LEASE_NS // MS)
    assert copies(pop) == {(1, 2), (1, 3), (2, 1), (2, 3)}
    pop.start_agent(pop.hosts[3])
    run(pop, 2000)
    assert (copies(pop), wrong_views(pop)) == (all_pairs(pop), {})


def test_partition_heals_without_multicast() -> None:
    pop = pop_without_multicast(6)
    partition(pop, {1, 2, 3})
    run(pop, 30_000)
    open_sessions(pop)
    pop.network.blocked.clear()
    converge(pop, limit_s=3)


def test_host_without_a_group_requests_copies_from_hosts_with_one() -> None:
    pop = formed_pop(3)
    pop.network.without_multicast = {3}
    plain, send = pop.hosts[3], pop.send
    plain.kill_agent()
    pop.seed_hosts = frozenset({1, 2})
    pop.start_agent(plain)
    pop.seed_hosts = None

    def send_by_unicast(source, destination, data) -> None:
        is_expanded = source is plain and destination is None
        for target in [(pop.hosts[n].address, 0) for n in (1, 2)] if is_expanded else [destination]:
            send(source, target, data)

    pop.send = send_by_unicast
    run(pop, 3000)
    watch = Watch(pop)
    run(pop, 2 * LEASE_NS // MS)
    assert (wrong_views(pop), watch.alarms) == ({}, [])


def running_peers(host: Host) -> set[int]:
    return {member.host for member in host.core._parts.members if member.agent_is_running}


def test_member_that_has_left_is_not_greeted() -> None:
    pop = formed_pop(3)
    pop.leave(pop.hosts[3])
    watch = Watch(pop)
    run(pop, 5000)
    assert not watch.unicast_to


@pytest.mark.parametrize("end", ["leave", "crash", "restart"])
@pytest.mark.parametrize("seeds", [[], [1, 3]], ids=["no seeds", "seeds"])
def test_own_group_separates_hosts_from_their_former_pop(end: str, seeds: list[int]) -> None:
    pop = formed_pop(4, seeds=seeds)
    for host in (pop.hosts[3], pop.hosts[4]):
        {"leave": pop.leave, "crash": Host.crash, "restart": Host.kill_agent}[end](host)
        run(pop, 100)
        host.group = OTHER_GROUP
        pop.start_agent(host)
    run(pop, 10_000)
    assert [running_peers(host) for host in pop.hosts.values()] == [{2}, {1}, {4}, {3}]


def test_seed_host_of_another_group_ignores_the_hello() -> None:
    pop = cold_pop(2, seeds=[1])
    new = pop.hosts[3] = Host(3, size=pop.hosts[1].size, group=OTHER_GROUP)
    pop.start_agent(new)
    run(pop, 3000)
    assert pop.hosts[1].core.counters.foreign_greeting > 0
    assert (new.core.counters.datagrams_in, new.core.joined) == (0, True)
    assert [member.host for member in pop.hosts[1].core.members()] == [2]


@pytest.mark.parametrize("case", ["same group", "own group", "no multicast"])
def test_other_key_is_reported_only_for_multicast(case: str) -> None:
    pop = formed_pop(3, seeds=[1, 3])
    moved = pop.hosts[3]
    moved.crash()
    run(pop, 10_000)
    if case == "own group":
        moved.group = OTHER_GROUP
    elif case == "no multicast":
        pop.network.without_multicast = set(pop.hosts)
    pop.keys, watch = OTHER_KEYS, Watch(pop)
    pop.start_agent(moved)
    run(pop, 3000)
    assert moved.core.counters.foreign_greeting > 0 or case == "same group"
    assert (moved.core.joined, moved.core.members()) == (True, [])
    sources = {host_at(e.address[0]) for e in watch.alarms if isinstance(e, DatagramRefused)}
    assert (3 in sources, bool(sources - {3})) == (case == "same group",) * 2


def test_host_without_a_group_accepts_the_greeting_of_a_host_with_one() -> None:
    pop = cold_pop(1, has_group=False)
    pop.seed_hosts, pop.seeds_beside_group = None, [1]
    pop.network.without_multicast = {1, 2}
    new = pop.hosts[2] = Host(2, size=pop.hosts[1].size)
    pop.start_agent(new)
    run(pop, 500)
    assert (running_peers(pop.hosts[1]), running_peers(new)) == ({2}, {1})
