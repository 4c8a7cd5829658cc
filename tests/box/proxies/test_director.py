# SPDX-License-Identifier: BSD-2-Clause
"""Tests examples/director.py with real nginx behind the kernel's VXLAN devices."""

import mmap
import socket
import struct
import sys
from collections import Counter
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from random import Random
from subprocess import PIPE, Popen

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.popbox.namespaces import call_inside
from tests.box.proxies.director import Director, backends_of, keep_connections
from tests.box.proxies.director_soak import soak
from tests.box.situations.traffic import background
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.xsk_link import FAR, NEAR, make_pair
from tests.numbered import syn
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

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


def test_director_without_room_for_the_tunnel_fragments_or_sends_icmp(make_box):
    with Director(make_box(hosts=2, mtu=1500)) as director:
        space = director.box.client_namespace(1)
        for is_off in (1, 0):
            director.box.run_in(space, ["sysctl", f"net.ipv4.ip_no_pmtu_disc={is_off}"])
            ((client, host),) = director.connect(1).items()
            assert host == 2
            assert client.sock.getsockopt(socket.SOL_IP, IP_MTU) == (1500 if is_off else 1450)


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


@pytest.mark.parametrize("queues", [4, pytest.param(64, marks=pytest.mark.slow)])
def test_director_spreads_the_clients_of_all_queues_over_100_backends(tmp_path, queues):
    file = tmp_path / "backends.txt"
    file.write_text("".join(f"{n} 10.8.1.{n} 02:00:00:00:00:{n:02x}\n" for n in range(1, 101)))
    argv = [
        sys.executable,
        ROOT / "examples/director.py",
        FAR,
        "10.8.0.1",
        "198.51.100.1:443",
        file,
    ]
    argv.append(f"--table={tmp_path}/table")
    with own_namespaces() as netns, ExitStack() as stack:
        pair, shares = make_pair(netns, queues), Counter()
        near = stack.enter_context(pair.near.run(lambda: xg.XskSockets.open(NEAR, frames=512)))
        director = stack.enter_context(pair.far.run(lambda: Popen(argv, stdout=PIPE)))
        stack.callback(director.kill)
        assert director.stdout.readline() == b"ready\n"
        for burst in range(128):
            near[burst % queues].send(syn(4, 200 * burst + number) for number in range(200))
            shares.update(packet[5] for packet in islice(near.packets(WAIT_TIMEOUT_S), 200))
        resident_pages = int(Path(f"/proc/{director.pid}/statm").read_text().split()[1])
    assert (len(shares), shares.total()) == (100, 25_600)
    assert 180 < min(shares.values()) <= max(shares.values()) < 330  # The hash has no random key.
    assert resident_pages * mmap.PAGESIZE < 256 << 20
