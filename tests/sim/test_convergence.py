# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a POP converges if it is large, or if its agents have too little CPU time.

A small POP on a hundredth of a core is as overloaded as a large one on a busy machine, and is much
cheaper to simulate. All times are virtual.
"""

from __future__ import annotations

from ipaddress import IPv4Address

import pytest

from pyxdp_gossip.session import Service
from tests.sim.large_pop import SIZE, cold_pop, converge, formed_pop, open_sessions, partition
from tools.sim.costs import SLOT_COST_NS, Cpu, MeteredLog
from tools.sim.network import MS
from tools.sim.pop import Simulation

VIP = IPv4Address("198.51.100.1")
SLOW = pytest.mark.slow


def converge_overloaded(pop: Simulation, share: float) -> None:
    hosts, began = pop.hosts.values(), pop.now
    before = {host.id: host.cpu.used_ns for host in hosts}
    for host in hosts:
        host.cpu.share = share
    converge(pop, limit_s=20)
    used = max(host.cpu.used_ns - before[host.id] for host in hosts)
    load = used / (share * (pop.now - began))
    assert 0.7 < load < 1.3, "the CPU time was not the bottleneck"


def split_and_heal(pop: Simulation) -> None:
    """Lets the POP's halves declare each other dead, and change their sessions meanwhile."""
    partition(pop, range(1, len(pop.hosts) // 2 + 1))
    converge(pop, limit_s=5)
    closing = list(pop.live)[::3]
    open_sessions(pop)
    for client in closing:
        pop.close(client, linger=False)
    pop.run_until(pop.now + 500 * MS)
    pop.network.heal()


@pytest.mark.parametrize(
    ("hosts", "services", "share", "has_group"),
    [
        (8, 1000, 0.01, True),
        (16, 1, 0.005, True),
        pytest.param(32, 1, 0.01, True, marks=SLOW),
        # The two seed hosts are so late that their peers suspect them again and again.
        pytest.param(32, 1, 0.01, False, marks=SLOW),
    ],
)
def test_cold_start_converges_with_too_little_cpu_time(hosts, services, share, has_group) -> None:
    listed = {slot: Service(VIP, 443 + slot, "tcp") for slot in range(services)}
    pop = cold_pop(hosts, has_group=has_group, services=listed)
    open_sessions(pop)
    converge_overloaded(pop, share)


@SLOW
def test_healed_partition_converges_with_too_little_cpu_time() -> None:
    pop = formed_pop(32)
    open_sessions(pop)
    converge(pop, limit_s=2)
    split_and_heal(pop)
    converge_overloaded(pop, 0.005)


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("has_group", [True, False], ids=["multicast", "unicast"])
def test_200_hosts_converge_after_a_cold_start_and_a_partition(has_group: bool) -> None:
    pop = cold_pop(200, has_group=has_group)
    open_sessions(pop)
    converge(pop, limit_s=5)
    split_and_heal(pop)
    converge(pop, limit_s=5)
    assert pop.counts["partial"] == 0


def test_scan_is_charged_for_each_slot_of_the_table() -> None:
    host, cpu = formed_pop(2).hosts[1], Cpu()
    repairs = {2: (b"\xff" * (SIZE.digest_buckets // 8), 1)}
    MeteredLog(host.log, host.table, cpu)._prune_step(repairs, 4, 0)
    assert cpu.used_ns == 4 * SIZE.buckets * SLOT_COST_NS
