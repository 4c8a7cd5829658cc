# SPDX-License-Identifier: BSD-2-Clause
"""Tests hosts that announce their VIPs through BIRD, with the unmodified files of examples/bgp."""

from __future__ import annotations

import json
import re
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.bgp import TABLE, Bgp, host_config
from tests.box.bgp_hosts import ANNOUNCE, VIPS, stop_proxy, wait_hops
from tests.box.kept import MakeBox
from tests.box.lab import LabBox
from tests.box.traffic import Connection
from tests.released.manuals import each_manual, tree_of
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

LOCAL_ROUTE = "dev lo metric 2048"  # docs/guide/bgp.md has the same.


def pop(box: LabBox, release: str | None = None) -> Bgp:
    """Starts BIRD and the agents, and waits until all hosts are next hops of both VIPs."""
    examples = tree_of(release) / "examples/bgp"
    bgp = Bgp(box, (examples / "bird-router.conf").read_text())
    for host in box.host_ids:
        bgp.start_host(host, (examples / "bird.conf").read_text())
    box.start_agents(settings=ANNOUNCE)
    wait_hops(bgp, *box.host_ids)
    return bgp


def metrics(box: LabBox, host: int) -> list[int]:
    """Returns the metrics of the VIPs' routes in the host's announce table."""
    found = []
    for family in "46":
        argv = ["ip", "-json", f"-{family}", "route", "show", "table", str(TABLE)]
        found += json.loads(box.run_in(box.host_namespace(host), argv))
    return [route["metric"] for route in found]


@contextmanager
def unmoved(box: LabBox) -> Iterator[None]:
    """Asserts that BIRD changes none of the router's routes during the block."""
    monitor = box.start_on_router("monitor", ["ip", "-o", "monitor", "route"])
    change = "ip route add blackhole 192.0.2.99; ip route del blackhole 192.0.2.99"

    def listens() -> bool:
        box.run_in(box.router_namespace(), ["sh", "-ec", change])
        return "192.0.2.99" in monitor.log.read_text()

    wait_for(listens, "the monitor listens")
    yield
    monitor.reap()
    assert "bird" not in monitor.log.read_text()
    monitor.log.unlink()


@pytest.mark.full
def test_bgp_routes_follow_drain_death_and_return_of_a_host(make_box: MakeBox) -> None:
    box = make_box(hosts=3)
    bgp = pop(box)

    box.command(1, "drain")
    wait_hops(bgp, 2, 3)
    assert metrics(box, 1) == [200, 200], "the last choice, and still there"
    box.command(1, "undrain")
    wait_hops(bgp, 1, 2, 3)

    with unmoved(box):
        box.freeze_agent(1)
        box.kill_agent(2)
        time.sleep(2)
        box.thaw_agent(1)
        box.start_agent(2, ANNOUNCE)
        assert box.command(2, "status").returncode == 0

    nginx = stop_proxy(box, 2)
    wait_hops(bgp, 1, 3)
    status = box.command(2, "status")
    assert status.returncode == 1
    assert "198.51.100.1 is not announced: tcp 198.51.100.1:80: " in status.stdout
    assert "proxy_down" in status.stdout
    box.start_on_host(2, "nginx", nginx)
    wait_hops(bgp, 1, 2, 3)

    there = box.host_namespace(1)
    box.run_in(there, ["ip", "addr", "del", f"{names.VIP4}/32", "dev", "lo"])
    # Host 1 is withdrawn, although the other hosts answer its health checks to the VIP.
    bgp.wait_next_hops((2, 3))
    box.run_in(there, ["ip", "addr", "add", f"{names.VIP4}/32", "dev", "lo"])
    wait_hops(bgp, 1, 2, 3)

    assert "table 7946: 2 VIPs" in box.command(3, "doctor").stdout
    bgp.stop_host(3)
    assert "warning  announce: neither BIRD nor FRR" in box.command(3, "doctor").stdout
    wait_hops(bgp, 1, 2)

    box.command(1, "leave", "--withdraw")
    wait_hops(bgp, 2)
    box.kill_agent(2)
    assert "2 VIPs" in box.command(2, "detach").stdout
    wait_hops(bgp, 2)


@each_manual()
def test_health_check_that_fails_on_all_hosts_withdraws_none(
    make_box: MakeBox, release: str | None
) -> None:
    box = make_box(hosts=2)
    bgp = pop(box, release)
    wrong = {**ANNOUNCE["announce"], "check": "http://127.0.0.1:9/health"}
    for host in box.host_ids:
        box.agent(host).configure({"announce": wrong})
        box.agent(host).signal(signal.SIGUSR2)
    wait_for(lambda: [metrics(box, host) for host in (1, 2)] == [[300, 300]] * 2, "the last resort")
    wait_hops(bgp, 1, 2)
    assert "no other host is ready" in box.command(1, "status").stdout

    box.agent(1).configure(ANNOUNCE)
    assert box.command(1, "reload").stdout.startswith("reloaded")
    wait_for(lambda: metrics(box, 2) == [], "the failing one's end")
    wait_hops(bgp, 1)

    box.agent(1).configure()
    assert box.command(1, "reload").stdout.startswith("reloaded")
    assert metrics(box, 1) == [], "without [announce] nothing is announced"


def test_local_routes_keep_connections_when_bird_withdraws_removed_addresses(
    make_box: MakeBox,
) -> None:
    """tests/box/forwarding/test_open_internet.py has the same without these routes."""
    box = make_box(hosts=2)
    bgp = Bgp(box)
    direct = 'protocol direct { interface "lo"; ipv4 { table vips4; }; ipv6 { table vips6; }; }'
    config = re.sub("protocol static .*", "", host_config(with_agent=False)) + direct
    for host in box.host_ids:
        for vip in VIPS:
            box.run_in(box.host_namespace(host), f"ip route add local {vip} {LOCAL_ROUTE}".split())
        bgp.start_host(host, config)
    box.start_agents(settings={"dataplane": {"silence_s": 1}})
    wait_hops(bgp, 1, 2)
    with ExitStack() as stack:
        made = [stack.enter_context(closing(Connection(box, family))) for family in (4, 6) * 32]
        owners = [connection.connect().ask() for connection in made]
        assert 1 in owners[::2]
        assert 1 in owners[1::2]
        for vip in (f"{names.VIP4}/32", f"{names.VIP6}/128"):
            box.run_in(box.host_namespace(1), f"ip address del {vip} dev lo".split())
        wait_hops(bgp, 2)
        time.sleep(1)  # Without the routes, the agent would have given up the sessions by now.
        assert [connection.ask() for connection in made] == owners
    assert "vip_gone" not in [problem["code"] for problem in box.status(1)["problems"]]
