# SPDX-License-Identifier: BSD-2-Clause
"""Tests the forwarder of a node, with a second node as its member."""

import socket
from array import array
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import count

import pytest
from scapy.layers.inet import ICMP, IP, TCP
from scapy.layers.l2 import Ether

import pyxdp_gossip as xg
from pyxdp_gossip.linux import netlink
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S
from tests.kernel.nodes import both, running, wait_for_state
from tests.waiting import wait_for

hosts = nodes.hosts

VIP, CLIENT, OWN_SERVICE = "198.51.100.1", "203.0.113.9", "198.51.100.1:8080"
ETHERNET = Ether(src="02:00:00:00:00:02", dst="02:00:00:00:00:01")
SEGMENT = bytes(ETHERNET / IP(src=CLIENT, dst=VIP) / TCP(sport=51000, dport=8080, flags="A"))
DATAGRAM = bytes.fromhex(
    "020000000003 0200000000fe 0800 4500 001d 0000 4000 4011 0000 cb007109 c6336401"
    "c738 01bb 0009 0000 00"
)


def to_host_2(node):
    table = xg.SessionTable(4, sessions=10)
    table.put(xg.session_key(f"{CLIENT}:51000 -> {OWN_SERVICE}", [OWN_SERVICE]), 2)
    return node.forwarder(table, services=[OWN_SERVICE])


def new_places():
    return memoryview(array("Q", bytes(16 * 256)))


def test_forwarder_uses_the_table_that_the_gossip_fills(hosts):
    with both(hosts) as (one, two):
        forwarder = one.forwarder()
        assert forwarder.forward([DATAGRAM])[0][0] != "stray_forwarded"
        two.claim(nodes.QUIC4)
        wait_for(lambda: one.owner(nodes.QUIC4) == 2, "the claim")
        [(verdict, sent)] = forwarder.forward([DATAGRAM])
        assert (verdict, Ether(sent)[IP].dst) == ("stray_forwarded", str(hosts[1].address))


@pytest.mark.slow
@pytest.mark.linux61
def test_forwarder_follows_a_mac_address_and_an_mtu(hosts):
    with both(hosts) as (one, _):
        forwarder = to_host_2(one)
        hosts[1].namespace.exec(f"sysctl -qw net.ipv4.conf.{DEVICE}.arp_notify=1")
        hosts[1].namespace.ip(f"link set {DEVICE} address 02:00:00:00:77:77")

        def next_hop():
            return Ether(forwarder.forward([SEGMENT])[0][1]).dst

        wait_for(lambda: next_hop() == "02:00:00:00:77:77", "the new address")
        long = bytes(
            Ether(SEGMENT[:14]) / IP(src=CLIENT, dst=VIP) / TCP(SEGMENT[34:]) / bytes(1200)
        )
        assert forwarder.forward([long])[0][0] == "stray_forwarded"
        hosts[0].namespace.ip(f"route add {hosts[1].address} dev {DEVICE} mtu 1200")
        wait_for(lambda: forwarder.forward([long])[0][0] != "stray_forwarded", "the new MTU")


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.filterwarnings("ignore:the stack gets all packets")
def test_run_returns_when_a_member_leaves_and_raises_when_the_node_has_stopped(hosts):
    with ThreadPoolExecutor(1) as thread, both(hosts) as (one, two):
        forwarder = to_host_2(one)
        with hosts[0].namespace.run(forwarder.open_sockets) as sockets:
            forwarder.run(sockets, new_places(), timeout_s=0)
            waiting = thread.submit(forwarder.run, sockets, new_places())
            two.stop(stay_attached=False)
            assert waiting.result(WAIT_TIMEOUT_S) == 0
            wait_for_state(one, 2, xg.MemberState.LEFT)
            assert forwarder.forward([SEGMENT]) == [("miss_no_flood", SEGMENT)]

            def run_for_ever():
                while True:
                    forwarder.run(sockets, new_places())

            waiting = thread.submit(run_for_ever)
            one.stop(stay_attached=False)
            with pytest.raises(RuntimeError, match="not running"):
                waiting.result(WAIT_TIMEOUT_S)


@pytest.mark.slow
@pytest.mark.linux61
def test_sockets_get_the_icmp_errors_of_the_forwarders_services(hosts):
    quoted = IP(src=VIP, dst=CLIENT) / TCP(sport=8080, dport=51000)
    error = IP(src="192.0.2.9", dst=VIP) / ICMP(type=3, code=4, nexthopmtu=1300) / quoted
    with both(hosts) as (one, _):
        forwarder = to_host_2(one)
        with (
            hosts[0].namespace.run(forwarder.open_sockets) as sockets,
            hosts[1].namespace.run(socket.socket, socket.AF_PACKET, socket.SOCK_RAW) as wire,
        ):
            frame = bytes(Ether(src="02:00:00:00:00:fe", dst="ff:ff:ff:ff:ff:ff") / error)
            own_mac = hosts[0].namespace.run(netlink.link, DEVICE).mac
            hosts[1].namespace.run(wire.sendto, own_mac + frame[6:], (DEVICE, 0))

            def forwarded():
                forwarder.run(sockets, new_places(), timeout_s=0.01)
                return forwarder.counters()["icmp_forwarded"]

            assert wait_for(forwarded, "the error") == 1


def test_syns_count_as_accepted_here_only_while_no_forwarder_takes_them(hosts):
    def verdict_after_syn(port):
        for flags, sequence in ("S", 1), ("A", 2):
            segment = TCP(sport=port, dport=80, flags=flags, seq=sequence)
            frame = bytes(Ether(dst=own_mac.hex(":")) / IP(src=CLIENT, dst=VIP) / segment)
            before = node.stats()
            hosts[0].test_run(frame)
        return "known" if node.stats().since(before).passed_known else "miss"

    own_mac, ports = hosts[0].namespace.run(netlink.link, DEVICE).mac, count(40000)
    with running(hosts[0]) as node:
        assert verdict_after_syn(next(ports)) == "known"
        with hosts[0].namespace.run(node.forwarder().open_sockets):
            assert verdict_after_syn(next(ports)) == "miss"
        wait_for(lambda: verdict_after_syn(next(ports)) == "known", "the sockets' end")


def test_wrong_calls_are_refused(hosts):
    with running(hosts[0]) as node:
        with pytest.raises(ValueError, match="pass a table too"):
            node.forwarder(services=[OWN_SERVICE])
        config = node.config
    node = xg.Node(replace(config, dataplane=replace(config.dataplane, encapsulation="vxlan")))
    hosts[0].namespace.run(node.start)
    try:
        with pytest.raises(xg.ConfigError, match='by "vxlan"'):
            node.forwarder()
    finally:
        node.stop(stay_attached=False)
    table = xg.SessionTable(4, sessions=1)
    with pytest.raises(ValueError, match="name an interface"):
        xg.Forwarder.build(1, [OWN_SERVICE], table, templates={}).open_sockets()
