# SPDX-License-Identifier: BSD-2-Clause
"""Creates simulated POPs whose hosts have sessions, and waits until they converge."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from random import Random

from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.gossip.events import MemberState
from tools.sim.host import Host, Size
from tools.sim.network import MS
from tools.sim.pop import Simulation

SIZE = Size(buckets=1 << 10, digest_buckets=1 << 10, datagrams=4096)
STEP_NS = 250 * MS


def cold_pop(
    count: int, *, has_group: bool = True, seeds: Sequence[int] = (), size: Size = SIZE, **options
) -> Simulation:
    """Returns a POP whose agents all start now. `options` are further fields of each `Host`."""
    seed_hosts = None if has_group else frozenset({1, 2})
    pop = Simulation(Random(1), (Key(1, bytes(32)),), seed_hosts=seed_hosts)
    pop.seeds_beside_group = seeds
    for number in range(1, count + 1):
        pop.hosts[number] = Host(number, size=size, **options)
        pop.start_agent(pop.hosts[number])
    return pop


def formed_pop(count: int, **options) -> Simulation:
    """Returns a POP whose hosts have long been members of each other."""
    pop = cold_pop(count, **options)
    pop.introduce_all()
    pop.run_until(1000 * MS)
    return pop


def open_sessions(pop: Simulation) -> None:
    """Opens one more session on each host."""
    for host in pop.hosts.values():
        pop.open(pop.counts["opens"], host)


def partition(pop: Simulation, side: Collection[int]) -> None:
    """Cuts some hosts off from the others."""
    hosts = pop.hosts
    pop.network.blocked = {(a, b) for a in hosts for b in hosts if (a in side) != (b in side)}


def wrong_views(pop: Simulation) -> Counter[str]:
    """Counts the kinds of error in the running agents' views of their peers."""
    wrong: Counter[str] = Counter()
    for host in (host for host in pop.hosts.values() if host.runs):
        wrong["joining"] += not host.core.joined
        for peer in (peer for peer in pop.hosts.values() if peer is not host):
            member = host.core._parts.members.get(peer.id)
            if member is None:
                wrong["unknown"] += 1
            elif not (peer.up and pop.network.is_reachable(host.id, peer.id)):
                wrong["not dead"] += member.state is not MemberState.DEAD
            else:
                wrong[member.state.value] += member.state is not MemberState.ALIVE
                wrong["unreachable"] += member.is_unreachable
                wrong["no snapshot"] += not member.has_snapshot
    return +wrong


def converge(pop: Simulation, limit_s: int) -> None:
    """Runs until all views are right, and all tables too unless the POP is partitioned."""
    end = pop.now + limit_s * 1000 * MS
    while wrong := wrong_views(pop) or (not pop.network.blocked and pop.differences()[:3]):
        assert pop.now < end, wrong
        pop.run_until(pop.now + STEP_NS)
        assert not pop.violations, pop.violations
