# SPDX-License-Identifier: BSD-2-Clause
"""Tests sockets that take some of an interface's traffic, and leave the rest to the host."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6PacketTooBig, IPv6, IPv6ExtHdrDestOpt, IPv6ExtHdrFragment
from scapy.layers.l2 import ARP, Dot1AD, Dot1Q, Ether

import pyxdp_gossip as xg
from pyxdp_gossip.afxdp.xsk_sockets import open_for_services
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import libbpf, links, mounts
from tests.kernel.example_programs import QUEUES, running, socket_in
from tests.kernel.namespaces import Namespace, ping
from tests.kernel.xsk_link import FAR, NEAR, Pair, make_pair, payload
from tests.waiting import WAIT_TIMEOUT_S

ETHER = Ether(src="02:00:00:00:00:01", dst="ff:ff:ff:ff:ff:ff")
V4, V6 = IP(src="10.9.0.1", dst="10.9.0.7"), IPv6(src="fd09::1", dst="fd09::7")
DNS = UDP(sport=4000, dport=53)
FILTER = {"udp": 53, "tcp": [80, 65535], "ether_type": 0x88B5}
SELECTED = [
    ETHER / V4 / DNS,
    ETHER / V6 / DNS,
    ETHER / V6 / IPv6ExtHdrDestOpt() / DNS,
    ETHER / Dot1Q(vlan=7) / V4 / DNS,
    ETHER / Dot1AD(vlan=7) / Dot1Q(vlan=8) / V6 / TCP(dport=80),
    ETHER / V4 / TCP(dport=65535),
    ETHER / Dot1Q(vlan=7, type=0x88B5) / b"tagged",
    payload(1),
]
PASSED = [
    ETHER / ARP(psrc="10.9.0.1", pdst="10.9.0.7", hwsrc=ETHER.src),
    ETHER / V4 / ICMP(),
    ETHER / V4 / UDP(sport=53, dport=54),
    ETHER / V4 / UDP(sport=4000, dport=80),
    ETHER / V6 / TCP(dport=53),
    ETHER / IP(src=V4.src, dst=V4.dst, flags="MF") / DNS,
    ETHER / V6 / IPv6ExtHdrFragment(m=1) / DNS,
    bytes(ETHER / V4 / DNS)[:36],
]
BACK4, BACK6 = IP(src=V4.dst, dst="192.0.2.1"), IPv6(src=V6.dst, dst="2001:db8::1")
TOO_BIG4, TOO_BIG6 = ETHER / V4 / ICMP(type=3, code=4), ETHER / V6 / ICMPv6PacketTooBig()
QUOTING = [TOO_BIG4 / BACK4 / TCP(sport=80, dport=9), TOO_BIG6 / BACK6 / UDP(sport=53, dport=9)]
NOT_QUOTING = [
    TOO_BIG4 / BACK4 / TCP(sport=9, dport=80),
    TOO_BIG6 / BACK6 / UDP(sport=80, dport=9),
    TOO_BIG4 / IP(src="10.9.0.8") / TCP(sport=80),
    ETHER / V4 / ICMP() / BACK4 / TCP(sport=80),
    bytes(QUOTING[0])[:64],
]
ETH_P_ALL = 3


@pytest.fixture
def pair(netns: Callable[[str], Namespace]) -> Pair:
    return make_pair(netns, queues=1)


@pytest.fixture
def near(pair: Pair) -> Iterator[xg.XskSocket]:
    with pair.near.run(lambda: xg.XskSocket.open(NEAR, receive=False)) as sender:
        yield sender


def capture() -> socket.socket:
    made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    made.bind((FAR, ETH_P_ALL))
    made.settimeout(WAIT_TIMEOUT_S)
    return made


def received(source: xg.XskSocket | xg.XskSockets, count: int) -> list[bytes]:
    found = [bytes(packet) for packet in islice(source.packets(WAIT_TIMEOUT_S), count)]
    assert not list(source.packets(0))
    return found


@pytest.mark.parametrize("mode", ["auto", "skb"])
@pytest.mark.parametrize("icmp_errors", [False, True])
def test_socket_gets_the_selected_frames_and_the_host_all_others(pair, near, mode, icmp_errors):
    far = pair.far.run(lambda: xg.XskSocket.open(FAR, mode=mode, icmp_errors=icmp_errors, **FILTER))
    selected = SELECTED + QUOTING * icmp_errors
    passed = PASSED + NOT_QUOTING + QUOTING * (not icmp_errors)
    with far, pair.far.run(capture) as host:
        near.send(selected + passed)
        assert [host.recv(200) for _ in passed] == list(map(bytes, passed))
        assert received(far, len(selected)) == list(map(bytes, selected))


def test_services_filter_selects_no_other_pair_of_address_and_port(pair: Pair, near) -> None:
    services = [xg.Service.tcp(V4.dst, 80), xg.Service.udp(V6.dst, 53)]
    services += [xg.Service.udp(f"10.10.{n // 256}.{n % 256}", 80 + n) for n in range(4094)]
    last = IP(src=V4.src, dst="10.10.15.253")
    selected = [ETHER / V4 / TCP(dport=80), ETHER / V6 / DNS, ETHER / last / UDP(dport=4173)]
    selected += QUOTING
    passed = [
        ETHER / V4 / DNS,
        ETHER / V4 / UDP(dport=80),
        ETHER / V6 / TCP(dport=80),
        ETHER / last / UDP(dport=4172),
        TOO_BIG4 / BACK4 / UDP(sport=80, dport=9),
        TOO_BIG6 / BACK6 / TCP(sport=80, dport=9),
        *NOT_QUOTING,
    ]
    with pair.far.run(open_for_services, FAR, services) as far, pair.far.run(capture) as host:
        near.send(selected + passed)
        assert [host.recv(200) for _ in passed] == list(map(bytes, passed))
        assert received(far, len(selected)) == list(map(bytes, selected))


def test_services_filter_needs_a_service() -> None:
    with pytest.raises(ValueError, match="no service"):
        open_for_services(FAR, [])


def test_filter_applies_to_all_queues(netns: Callable[[str], Namespace]) -> None:
    pair = make_pair(netns, queues=2)
    with pair.far.run(lambda: xg.XskSockets.open(FAR, udp=range(50, 60))) as far:
        for queue in (0, 1):
            with pair.near.run(lambda q=queue: xg.XskSocket.open(NEAR, q, receive=False)) as near:
                near.send([PASSED[1], SELECTED[0]])
            assert received(far[queue], 1) == [bytes(SELECTED[0])]


def test_responder_shares_its_interface_with_ping_and_tcp(netns) -> None:
    pair = make_pair(netns, QUEUES)
    for number, (end, device) in enumerate(((pair.near, NEAR), (pair.far, FAR)), 1):
        end.exec(f"sysctl -qw net.ipv6.conf.{device}.disable_ipv6=0")
        end.exec(f"ethtool -K {device} tx off")
        end.ip(f"link set {device} arp on")
        end.ip(f"addr add 10.9.0.{number}/24 dev {device}")
        end.ip(f"addr add fd09::{number}/64 dev {device} nodad")
    with (
        running(pair.far, "respond.py", FAR, "7") as program,
        pair.far.run(socket.create_server, ("10.9.0.2", 7)),
        socket_in(pair.near, "10.9.0.1") as client4,
        pair.near.run(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM) as client6,
    ):
        assert program.stdout.readline() == "ready\n"
        for client, address in ((client4, "10.9.0.2"), (client6, "fd09::2")):
            client.settimeout(WAIT_TIMEOUT_S)
            client.sendto(b"hello", (address, 7))
            assert client.recv(64) == b"hello"
        ping(pair.near, "10.9.0.2")
        pair.near.run(socket.create_connection, ("10.9.0.2", 7), WAIT_TIMEOUT_S).close()


@pytest.mark.parametrize("form", ["map", "descriptor", "pin"])
def test_socket_joins_the_map_of_the_users_program(pair: Pair, near, form: str) -> None:
    index = pair.far.run(netlink.link, FAR).index
    pin = mounts.ensure_bpffs(mounts.BPFFS) / f"{pair.far.name}-xsks"
    with closing(libbpf.BpfObject("xsk_all")) as own:
        xsks = own.maps["xsks"]
        link = pair.far.run(links.attach_xdp, None, own.program_fd("xg_to_socket"), index, "native")
        xsks.pin(pin)
        given = {"map": xsks, "descriptor": xsks.fd, "pin": pin}[form]
        try:
            with pytest.raises(xg.HostError, match="pass its socket map as xskmap="):
                pair.far.run(lambda: xg.XskSocket.open(FAR, udp=53))
            with pair.far.run(lambda: xg.XskSocket.open(FAR, xskmap=given)) as far:
                near.send(payload(1))
                assert received(far, 1) == [payload(1)]
            assert pair.far.run(link.is_on, index), "the program is the user's, so it stays"
        finally:
            os.unlink(pin)
            link.remove()


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"udp": 65536}, ValueError, "udp .* 65536"),
        ({"tcp": [80, -1]}, ValueError, "tcp .* -1"),
        ({"udp": "53"}, TypeError, "udp is '53'"),
        ({"udp": True}, TypeError, "udp is True"),
        ({"ether_type": 1, "icmp_errors": True}, ValueError, "icmp_errors= needs"),
        ({"udp": []}, ValueError, "empty"),
        ({"udp": 53, "receive": False}, ValueError, "receive=False"),
        ({"udp": 53, "xskmap": 0}, ValueError, "xskmap= cannot"),
        ({"xskmap": "/nowhere"}, xg.HostError, "xskmap /nowhere"),
    ],
)
def test_wrong_filter_is_refused_and_attaches_nothing(pair: Pair, options, error, text) -> None:
    with pytest.raises(error, match=text):
        pair.far.run(lambda: xg.XskSocket.open(FAR, **options))
    assert "xdp" not in pair.far.ip(f"link show {FAR}")
