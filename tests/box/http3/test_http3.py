# SPDX-License-Identifier: BSD-2-Clause
"""Tests that HTTP/3 connections to unmodified servers survive changes of the next hops."""

from __future__ import annotations

import threading
import time

import pytest

from pyxdp_gossip.popbox import names
from tests.box.http3 import servers
from tests.box.http3.pop import SETTINGS, change_hops, crowd, start_servers, warm_up_quic
from tests.box.kept import MakeBox

pytestmark = pytest.mark.slow

HOSTS = 3
OTHERS = [pytest.param(name, marks=pytest.mark.full) for name in ("haproxy", "caddy", "envoy")]


@pytest.mark.parametrize("server", ["nginx", *OTHERS])
def test_http3_connections_survive_next_hop_changes(make_box: MakeBox, server: str) -> None:
    box = make_box(hosts=HOSTS, proxy="none")
    start_servers(box, servers.SERVERS[server])
    box.start_agents(settings=SETTINGS)
    with crowd(box, 100, interval_s=0.5, stall_s=4.0) as clients:
        assert clients.wait_ready().broken == 0
        change_hops(box, 20, 0.4)
        result = clients.finish()
    assert (result.broken, len(result.owners)) == (0, HOSTS), result
    strays = sum(box.agent_stats(host)["dataplane"]["stray_forwarded"] for host in box.host_ids)
    assert strays > 100  # The connections really moved to other hosts.


def test_http3_connections_break_without_agents(make_box: MakeBox) -> None:
    box = make_box(hosts=HOSTS, proxy="none")
    start_servers(box, servers.nginx)
    with crowd(box, 50, interval_s=0.5, stall_s=3.0) as clients:
        assert clients.wait_ready().broken == 0
        box.set_next_hops([2, 3, 1])
        assert clients.finish().broken > 25


def test_http3_connection_survives_nat_rebinding(make_box: MakeBox) -> None:
    """This holds although the connection ids of all hosts begin with the same eight octets."""
    box = make_box(hosts=HOSTS, proxy="none")
    start_servers(box, servers.nginx)
    box.start_agents(settings=SETTINGS)
    with crowd(box, 100, interval_s=0.5, stall_s=4.0) as clients:
        assert clients.wait_ready().broken == 0
        clients.tell("rebind")
        result = clients.finish()
    assert result.broken == 0, result


@pytest.mark.full
@pytest.mark.parametrize(("server", "may_break"), [("nginx", 0), ("envoy", 4)])
def test_http3_handshakes_succeed_while_next_hops_keep_changing(
    make_box: MakeBox, server: str, may_break: int
) -> None:
    """A few may fail with Envoy: a change can split a ClientHello (corner-cases.md)."""
    box = make_box(hosts=HOSTS, proxy="none")
    start_servers(box, servers.SERVERS[server])
    box.start_agents(settings=SETTINGS)
    warm_up_quic(box)
    stop = threading.Event()

    def change() -> None:
        while not stop.is_set():
            change_hops(box, 5, 0.2, seed=int(10 * time.monotonic()))

    changing = threading.Thread(target=change)
    changing.start()
    try:
        with crowd(box, 400, stall_s=8.0) as clients:
            clients.wait_ready()
            stop.set()
            changing.join()
            result = clients.finish()
    finally:
        stop.set()
        changing.join()
    assert result.broken <= may_break, result


@pytest.mark.full
def test_http3_connections_survive_nat_rebinding_without_multicast(make_box: MakeBox) -> None:
    box = make_box(hosts=HOSTS, proxy="none", multicast=False)
    start_servers(box, servers.nginx)
    box.start_agents(settings=SETTINGS)
    with crowd(box, 100, interval_s=0.5, stall_s=4.0) as clients:
        assert clients.wait_ready().broken == 0
        clients.tell("rebind")  # The clients change their ports, so most of them are flooded.
        result = clients.finish()
    assert result.broken == 0, result
    copies = sum(box.agent_stats(host)["dataplane"]["flood_copies"] for host in box.host_ids)
    assert copies > 0


@pytest.mark.parametrize("vip", [names.VIP4, pytest.param(names.VIP6, marks=pytest.mark.full)])
@pytest.mark.parametrize("plane", ["xsk", "xdp"])
def test_http3_uploads_in_large_datagrams_survive_an_mtu_of_1500(
    make_box: MakeBox, vip: str, plane: str
) -> None:
    box = make_box(hosts=HOSTS, proxy="none", mtu=1500)
    start_servers(box, servers.nginx)
    box.start_agents(settings={**SETTINGS, "dataplane": {"plane": plane}})
    with crowd(box, 50, vip=vip, interval_s=0.5, stall_s=4.0, datagram=1452, body=8000) as clients:
        assert clients.wait_ready().broken == 0
        box.set_next_hops([2, 3, 1])
        result = clients.finish()
    assert result.broken == 0, result
    assert sum(box.agent_stats(host)["dataplane"]["fragmented"] for host in box.host_ids) > 50
