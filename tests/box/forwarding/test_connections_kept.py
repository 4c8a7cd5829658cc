# SPDX-License-Identifier: BSD-2-Clause
"""Tests the counters `connections_kept` and `vip_resets` against independent counts.

The clients count the broken connections, and the observer on the router counts the resets.
"""

from __future__ import annotations

import pytest

from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.waiting import wait_for

FIRST_PORT = 20000  # This is below the kernel's ephemeral port range.


def broken_by_a_change(box: LabBox, seed: int) -> int:
    """Removes a next hop, and returns how many connections the clients report as broken."""
    with Crowd(box, connections=90, seed=seed, first_port=FIRST_PORT + 100 * seed) as crowd:
        crowd.wait_ready()
        box.set_next_hops([1 + seed % 3, 1 + (seed + 1) % 3])
        return crowd.finish().broken


def counted(box: LabBox, name: str) -> int:
    """Returns the sum of a service counter over all services and hosts."""
    stats = [box.agent_stats(host) for host in box.live_hosts()]
    return sum(service[name] for each in stats for service in each["services"].values())


def wait_for_the_end(box: LabBox) -> None:
    """Waits until no host owns a session, so that all closed sessions have been counted."""
    wait_for(
        lambda: not any(box.status(host)["sessions"] for host in box.live_hosts()),
        "the end of all sessions",
    )


@pytest.mark.promise(2)
@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.full) for seed in (0, *range(2, 10)))]
)
def test_connections_kept_equals_the_number_that_break_without_agents(
    make_box: MakeBox, seed: int
) -> None:
    ipv6 = seed % 2 == 1
    with LabBox(hosts=3, ipv6=ipv6) as box:
        saved = broken_by_a_change(box, seed)
    assert saved > 15
    box = make_box(hosts=3, ipv6=ipv6)
    box.start_agents(settings={"dataplane": {"plane": "xdp" if seed % 4 < 2 else "xsk"}})
    assert broken_by_a_change(box, seed) == 0
    wait_for_the_end(box)
    assert counted(box, "connections_kept") == saved


@pytest.mark.full
def test_connections_kept_includes_connections_older_than_the_agents(make_box: MakeBox) -> None:
    """No BPF program sees these connections close, but the agent detects it."""
    seed = 1
    with LabBox(hosts=3) as box:
        saved = broken_by_a_change(box, seed)
    box = make_box(hosts=3)
    with Crowd(box, connections=90, seed=seed, first_port=FIRST_PORT + 100 * seed) as crowd:
        crowd.wait_ready()
        box.start_agents()
        box.set_next_hops([1 + seed % 3, 1 + (seed + 1) % 3])
        assert crowd.finish().broken == 0
    wait_for_the_end(box)
    assert counted(box, "connections_kept") == saved


@pytest.mark.full
@pytest.mark.parametrize("ipv6", [False, True], ids=["IPv4", "IPv6"])
def test_vip_resets_counts_the_clients_of_a_dead_host(make_box: MakeBox, ipv6: bool) -> None:
    box = make_box(hosts=3, ipv6=ipv6)
    box.start_agents()
    with Crowd(box, connections=60, seed=1) as crowd:
        crowd.wait_ready()
        box.kill_host(2)
        crowd.host_died(2)
        box.set_next_hops([1, 3])
        wait_for(lambda: box.observed().resets, "a client that is told")
        died = crowd.finish().broken_owner_died
    wait_for_the_end(box)
    assert counted(box, "vip_resets") == box.observed().resets >= died > 0


@pytest.mark.full
@pytest.mark.parametrize("ipv6", [False, True], ids=["IPv4", "IPv6"])
def test_vip_resets_counts_connections_refused_without_a_proxy(
    make_box: MakeBox, ipv6: bool
) -> None:
    box = make_box(hosts=2, ipv6=ipv6, proxy="none")
    box.start_agents()
    with Crowd(box, connections=20, seed=2) as crowd:
        crowd.wait_ready()
        assert crowd.finish().broken == 20
    assert counted(box, "vip_resets") == box.observed().resets >= 20
