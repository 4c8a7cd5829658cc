# SPDX-License-Identifier: BSD-2-Clause
"""Tests examples/director.py with real nginx behind the kernel's VXLAN devices."""

import socket
from random import Random

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import call_inside
from tests.box.proxies.director import Director, backends_of, keep_connections
from tests.box.proxies.director_soak import soak
from tests.box.situations.traffic import background
from tests.released.build import PREVIOUS
from tests.waiting import wait_for

IP_MTU = 14  # linux/in.h


@pytest.mark.parametrize(
    ("ipv6", "release"),
    [(False, None), (True, None), pytest.param(False, PREVIOUS, marks=pytest.mark.slow)],
    ids=["IPv4", "IPv6", "released"],
)
def test_director_keeps_connections_while_the_backends_change(make_box, ipv6, release):
    with Director(make_box(ipv6=ipv6), release=release) as director:
        keep_connections(director)


def test_full_director_keeps_its_entries_and_hashes_the_others(make_box):
    """The connections without an entry are the control: they break when their backend drains."""
    with Director(make_box(hosts=3), "--connections=10") as director:
        clients = director.connect(30)
        assert list(clients.values()) == [2] * 30
        assert sum("table is full" in line for line in director.lines()) == 1
        director.reload([3], draining=[2])
        assert list(backends_of(clients).values()) == [2] * 10 + [None] * 20


def test_syn_flood_leaves_room_for_real_connections(make_box):
    with Director(make_box(hosts=3), "--connections=10") as director:
        box, chance = director.box, Random(1)
        raw = socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW
        with call_inside(box.client_namespace(1), socket.socket, *raw) as flood:
            for _ in range(100):
                flood.sendto(background.segment(chance, background.SYN, box.port), (box.vip, 0))
        clients = director.connect(5)
        director.reload([3], draining=[2])
        assert list(backends_of(clients).values()) == [2] * 5


def test_director_without_room_for_the_tunnel_cuts_segments_with_and_without_df(make_box):
    with Director(make_box(hosts=2, mtu=1500, icmp_errors=True)) as director:
        space = director.box.client_namespace(1)
        for is_off in (1, 0):
            director.box.run_in(space, ["sysctl", f"net.ipv4.ip_no_pmtu_disc={is_off}"])
            ((client, host),) = director.connect(1).items()
            assert host == 2
            assert client.sock.getsockopt(socket.SOL_IP, IP_MTU) == 1500


def test_restarted_director_keeps_the_connections_of_a_drained_backend(make_box):
    """The control is a file that cannot be written, with which the table is in memory."""
    with Director(make_box(hosts=3)) as director:
        clients = director.connect(5)
        director.reload([3], draining=[2])
        for options in ([], ["--connections=2000000"], ["--connections=10"]):
            director.restart(*options)
            assert list(backends_of(clients).values()) == [2] * 5
        director.restart(f"--table={director.box.folder}/missing/table")
        assert "a restart loses the table" in "".join(director.lines())
        assert list(backends_of(clients).values()) == [None] * 5


def test_director_refuses_to_run_twice_or_to_be_its_own_backend(make_box):
    with Director(make_box(hosts=2)) as director:
        clients = director.connect(2)
        status, output = director.start_another()
        assert (status, "another director is using" in output) == (2, True), output
        assert "cannot be its own backend" in director.reload([1, 2])
        assert backends_of(clients) == clients


@pytest.mark.parametrize("ipv6", [False, True], ids=["IPv4", "IPv6"])
def test_backend_learns_the_mtu_of_a_narrow_path(make_box, ipv6):
    """Without the router's ICMP error, the download never ends."""
    with Director(box := make_box(hosts=2, ipv6=ipv6)) as director:
        client = getattr(names.client_address(1), "ipv6" if ipv6 else "ipv4")
        box.run_in(
            box.router_namespace(), f"ip route replace {client} dev c1 mtu lock 1400".split()
        )
        (connection,) = director.connect(1)
        connection.request("GET", "/long", headers={"Range": "bytes=0-9999"})
        assert len(connection.getresponse().read()) == 10_000
        assert "mtu 1400" in box.run_in(box.host_namespace(2), ["ip", "route", "get", client])


@pytest.mark.slow
@pytest.mark.linux61
def test_director_forgets_only_idle_connections(make_box, tmp_path):
    path = tmp_path / "table"
    with Director(make_box(hosts=3), f"--table={path}", "--idle-s=10") as director:
        busy, idle = director.connect(2), director.connect(3)
        director.reload([3], draining=[2])
        table = xg.SessionTable.open(path, read_only=True)
        wait_for(lambda: backends_of(busy) != busy or len(table) <= 2, "the expiry", poll_s=0.2)
        assert list(backends_of(busy | idle).values()) == [2, 2, None, None, None]


@pytest.mark.slow
def test_director_serves_through_kills_flaps_and_a_syn_flood(make_box):
    soak(make_box(), seconds=0, idle_s=30)
