# SPDX-License-Identifier: BSD-2-Clause
"""Tests examples/director.py with real nginx behind the kernel's VXLAN devices."""

import importlib
import socket

import pytest

import pyxdp_gossip as xg
from tests.box.proxies.director import Director, backends_of, keep_connections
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


def test_director_without_room_for_the_tunnel_fragments_or_sends_icmp(make_box):
    with Director(make_box(hosts=2, mtu=1500)) as director:
        space = director.box.client_namespace(1)
        for is_off in (1, 0):
            director.box.run_in(space, ["sysctl", f"net.ipv4.ip_no_pmtu_disc={is_off}"])
            ((client, host),) = director.connect(1).items()
            assert host == 2
            assert client.sock.getsockopt(socket.SOL_IP, IP_MTU) == (1500 if is_off else 1450)


@pytest.mark.needs
def test_director_forgets_only_idle_connections(monkeypatch, tmp_path):
    monkeypatch.syspath_prepend(ROOT / "examples")
    example = importlib.import_module("director")
    file = tmp_path / "backends.txt"

    def backends(second, third):
        mac = "02:00:00:00:00:01"
        file.write_text(f"2 10.8.0.2 {mac} {second}\n3 10.8.0.3 {mac} {third}\n")
        return example.Backends(file, "lo", "10.8.0.1")

    director = example.Director(xg.Service.tcp("198.51.100.1:80"), backends("", "drain"), limit=2)
    busy, idle, new = (number.to_bytes(8) for number in range(3))
    assert all(map(director.assign, (busy, idle)))
    director.use(backends("drain", ""))
    for _ in range(2):
        assert not director.assign(new)
        director.table.remove(new)
        director.expire()
        assert director.assign(busy)
    assert director.assign(new)
    assert {key: director.table[key].owner for key in director.table} == {busy: 2, new: 3}
    assert not director.previous
