# SPDX-License-Identifier: BSD-2-Clause
"""Tests examples/director.py with real nginx behind the kernel's VXLAN devices."""

import socket
import struct

import pytest

import pyxdp_gossip as xg
from tests.box.proxies.director import Director, backends_of, keep_connections
from tests.box.proxies.director_soak import soak
from tests.waiting import wait_for

IP_MTU = 14  # linux/in.h


@pytest.mark.parametrize("ipv6", [False, True], ids=["IPv4", "IPv6"])
def test_director_keeps_connections_while_the_backends_change(make_box, ipv6):
    with Director(make_box(ipv6=ipv6)) as director:
        keep_connections(director)


def test_full_director_keeps_its_entries_and_hashes_the_others(make_box):
    """The connections without an entry are the control: they break when their backend drains."""
    with Director(make_box(hosts=3), "--connections=10") as director:
        clients = director.connect(30)
        assert list(clients.values()) == [2] * 30
        assert sum("table is full" in line for line in director.lines()) == 1
        director.reload([3], draining=[2])
        assert list(backends_of(clients).values()) == [2] * 10 + [None] * 20


def test_director_without_room_for_the_tunnel_fragments_or_sends_icmp(make_box):
    with Director(make_box(hosts=2, mtu=1500)) as director:
        space = director.box.client_namespace(1)
        for is_off in (1, 0):
            director.box.run_in(space, ["sysctl", f"net.ipv4.ip_no_pmtu_disc={is_off}"])
            ((client, host),) = director.connect(1).items()
            assert host == 2
            assert client.sock.getsockopt(socket.SOL_IP, IP_MTU) == (1500 if is_off else 1450)


def test_restarted_director_keeps_the_connections_of_a_drained_backend(make_box):
    """The control is a size that does not match the file, with which the table begins empty."""
    with Director(make_box(hosts=3)) as director:
        clients = director.connect(5)
        director.reload([3], draining=[2])
        director.restart()
        assert list(backends_of(clients).values()) == [2] * 5
        director.restart("--connections=10")
        assert "The table is in memory" in "".join(director.lines())
        assert list(backends_of(clients).values()) == [None] * 5


def test_client_that_reuses_its_port_leaves_a_drained_backend(make_box):
    with Director(make_box(hosts=3)) as director:
        ports = ["sysctl", "net.ipv4.ip_local_port_range=40000 40000"]
        director.box.run_in(director.box.client_namespace(1), ports)
        for backend in (2, 3):
            ((client, host),) = director.connect(1).items()
            assert host == backend
            client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            client.close()  # The reset frees the port at once.
            director.reload([3], draining=[2])


@pytest.mark.slow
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
