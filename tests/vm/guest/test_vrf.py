# SPDX-License-Identifier: BSD-2-Clause
"""Tests that gossip and strays reach their destination if the hosts' interfaces are in a VRF."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import pytest

from pyxdp_gossip import Node, Session
from pyxdp_gossip.cli.doctor.checks import build_context, examine
from tests.kernel.agent_host import DEVICE, agent_host, wait_for
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.nodes import SERVICES, Pair, both, configure, running
from tests.vm.guest.two_hosts import bound
from tests.vm.timeouts import extend_timeouts

VRF, TABLE = "red", 10
VIP, PORT = "198.51.100.1", 80
SENT = bytes(1000)
CLAIMED = Session.udp("203.0.113.9:51000", "198.51.100.1:443")

STRAY: Final = (
    bytes(12) + b"\x08\x00"
    + struct.pack("!BBHHHBBH4s4s", 0x45, 0, 28, 0, 0, 64, 17, 0,
                  ip_address("203.0.113.9").packed, ip_address("198.51.100.1").packed)
    + struct.pack("!4H", 51000, 443, 8, 0)
)  # fmt: skip
"""An Ethernet frame with an empty IPv4 UDP datagram of the claimed session."""


def verdict(node: Node) -> str:
    """Returns the verdict that STRAY gets at this node."""
    return node.explain(STRAY).ending


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Pair]:
    """Yields two hosts on one link, whose default routing tables have no route to each other."""
    extend_timeouts()
    with (
        own_namespaces() as make,
        agent_host(make("a"), tmp_path, 1) as one,
        agent_host(make("b"), tmp_path, 2) as two,
    ):
        one.connect(two.namespace)
        two.namespace.ip(f"addr add {two.address}/24 dev {DEVICE}")
        for host in (one, two):
            host.namespace.ip(f"link add {VRF} type vrf table {TABLE}")
            host.namespace.ip(f"link set {VRF} up")
            host.namespace.ip(f"link set {DEVICE} master {VRF}")
            host.tables["service"] = SERVICES
            host.config.write_text("")
            configure(host)
        yield one, two


def test_stray_reaches_its_owner_by_the_routes_of_the_vrf(hosts: Pair) -> None:
    with both(hosts) as (one, two):
        two.claim(CLAIMED)
        wait_for(lambda: one.owner(CLAIMED) == 2, "the claim")
        wait_for(lambda: verdict(one) == "stray_forwarded", "the way to the owner")
        assert one.explain(STRAY).owner == 2


def test_connection_that_is_bound_to_the_vrf_is_kept(hosts: Pair) -> None:
    """The XDP program's socket lookup finds only sockets that are bound to the interface."""
    client, server = hosts
    server.namespace.ip(f"addr add {VIP}/32 dev {VRF}")
    client.namespace.ip(f"route add {VIP} via {server.address} table {TABLE}")
    with server.namespace.run(bound, VRF) as listener, client.namespace.run(bound, VRF) as there:
        listener.bind((VIP, PORT))
        listener.listen()
        findings = server.namespace.run(lambda: examine(build_context(server.config, None)))
        assert not [
            finding for finding in findings if finding.state == "problem" and VIP in finding.text
        ]
        there.connect((VIP, PORT))
        with listener.accept()[0] as here, running(server) as node:
            there.sendall(SENT)
            assert here.recv(len(SENT), socket.MSG_WAITALL) == SENT
            assert node.stats().passed_own > 0
