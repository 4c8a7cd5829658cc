# SPDX-License-Identifier: BSD-2-Clause
"""Tests that an agent's decapsulated packets reach a server's sockets, but never a forwarder's."""

from __future__ import annotations

import signal
import socket
from array import array
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from ipaddress import ip_address

import pytest
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.l2 import Ether

import pyxdp_gossip as xg
from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.afxdp.frame_filter import make_filter
from pyxdp_gossip.afxdp.xsk_sockets import open_for_services
from pyxdp_gossip.forward.cookie import tunnel_cookie
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import libbpf, mounts
from pyxdp_gossip.linux.bpf.libxdp import lib
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.slow,
    pytest.mark.linux61,
    pytest.mark.needs("namespaces", "btf", "cgroups"),
]

hosts = nodes.hosts

VIP, CLIENT = "198.51.100.1", "203.0.113.9"
SERVICES = [xg.Service.tcp(VIP, 80), xg.Service.udp(VIP, 443)]
SYN, DATAGRAM = TCP(sport=51000, dport=80), UDP(sport=51000, dport=443)
ETH_P_IP = 0x0800
Sockets = xg.XskSocket | xg.XskSockets


def template(sender: AgentHost, to: AgentHost, mark: int = 0) -> xg.HeaderTemplate:
    secret = xg.Config.load(sender.config).gossip.keys[0].secret
    macs = [host.namespace.run(netlink.link, DEVICE).mac for host in (sender, to)]
    cookie = tunnel_cookie(secret, *(packed16(ip_address(host.address)) for host in (sender, to)))
    return xg.HeaderTemplate.build(
        source=sender.address, destination=to.address, source_mac=macs[0], destination_mac=macs[1],
        tunnel_port=6080, cookie=cookie, mtu=1500, mark=mark,
    )  # fmt: skip


def packet_socket(protocol: int) -> socket.socket:
    made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK)
    made.bind((DEVICE, protocol))
    return made


class Pop(ExitStack):
    """The host with the sockets, and a peer with a running node, whose side the test plays too."""

    def __init__(self, pair: nodes.Pair) -> None:
        super().__init__()
        self.host, self.other = pair
        self.peer = self.enter_context(nodes.running(self.other))
        self.wire = self.enter_context(self.other.namespace.run(packet_socket, 0))
        self.stack = self.enter_context(self.host.namespace.run(packet_socket, ETH_P_IP))
        self.returning = template(self.other, self.host, xg.MARK_HOP)
        self._sent = 0

    def open(self, opener: Callable[[], Sockets]) -> Sockets:
        return self.enter_context(self.host.namespace.run(opener))

    def frame(self, transport: TCP | UDP) -> bytes:
        """Returns a client's frame to the host. Its last 20 bytes are unique."""
        self._sent += 1
        ether = Ether(self.returning.header[:14])
        return bytes(ether / IP(src=CLIENT, dst=VIP) / transport / f"{self._sent:20}".encode())

    def receiver_of(self, sockets: Sockets, transport: TCP | UDP, *, is_tunnelled: bool) -> str:
        """Sends a packet until it arrives without outer headers, and returns who received it."""
        frame = self.frame(transport)

        def receiver() -> str:
            self.wire.send(self.returning.apply(frame) if is_tunnelled else frame)
            if any(bytes(packet)[14:] == frame[14:] for packet in sockets.packets(0.05)):
                return "sockets"
            return "stack" if self.has_reached_stack(frame) else ""

        return wait_for(receiver, "the packet")

    def has_reached_stack(self, frame: bytes) -> bool:
        try:
            while self.stack.recv(2000)[14:] != frame[14:]:
                pass
        except BlockingIOError:
            return False
        return True

    def wait_for_loan(self, sockets: Sockets) -> None:
        """Waits until the host's agent runs the sockets' filter."""
        wait_for(lambda: self.receiver_of(sockets, SYN, is_tunnelled=False) == "sockets", "a SYN")


@pytest.fixture
def pop(hosts: nodes.Pair) -> Iterator[Pop]:
    with Pop(hosts) as made:
        yield made


def places() -> memoryview:
    return memoryview(array("Q", bytes(4096)))


def run(forwarder: xg.Forwarder, sockets: Sockets) -> None:
    forwarder.run(sockets, places(), 0)


def forward_in_place(forwarder: xg.Forwarder, sockets: Sockets) -> None:
    forwarder.forward_in_place(sockets.memory, places()[:0])


@pytest.mark.parametrize("use", [run, forward_in_place])
@pytest.mark.parametrize("kind", [xg.XskSocket, xg.XskSockets])
def test_decapsulated_packet_reaches_sockets_until_they_forward(pop: Pop, kind, use) -> None:
    pop.host.start_synced()
    sockets = pop.open(lambda: kind.open(DEVICE, udp=443, tcp=80))
    assert pop.receiver_of(sockets, DATAGRAM, is_tunnelled=True) == "sockets"
    use(xg.Forwarder.build(1, SERVICES, xg.SessionTable(sessions=100), templates={}), sockets)
    assert pop.receiver_of(sockets, DATAGRAM, is_tunnelled=True) == "stack"
    assert pop.receiver_of(sockets, SYN, is_tunnelled=True) == "stack"
    assert pop.receiver_of(sockets, SYN, is_tunnelled=False) == "sockets"


def test_decapsulated_packet_avoids_a_forwarder_behind_each_later_agent(pop: Pop) -> None:
    sockets = pop.open(lambda: open_for_services(DEVICE, SERVICES))
    for _ in range(2):
        agent = pop.host.start_synced()
        pop.wait_for_loan(sockets)
        assert pop.receiver_of(sockets, DATAGRAM, is_tunnelled=True) == "stack"
        pop.host.stop(agent, signal.SIGHUP)
        assert pop.receiver_of(sockets, DATAGRAM, is_tunnelled=True) == "stack"


def test_decapsulated_packet_reaches_a_server_that_follows_a_forwarder(pop: Pop) -> None:
    pop.host.start_synced()
    with pop.host.namespace.run(open_for_services, DEVICE, SERVICES) as sockets:
        assert pop.receiver_of(sockets, DATAGRAM, is_tunnelled=True) == "stack"
    server = pop.host.namespace.run(lambda: xg.UdpSocket.open(DEVICE, 443, address=VIP))
    with server:
        assert pop.receiver_of(server.sockets, DATAGRAM, is_tunnelled=True) == "sockets"


def test_returned_syn_does_not_circle_through_a_tcp_filter(pop: Pop) -> None:
    pop.host.start_synced()
    sockets = pop.open(lambda: xg.XskSockets.open(DEVICE, tcp=80))
    to_peer = template(pop.host, pop.other)

    def is_returned() -> bool:
        sockets.send(to_peer.apply(frame))
        return pop.peer.stats().syn_returned > 0

    frame = pop.frame(SYN)
    wait_for(is_returned, "the peer's template")
    wait_for(lambda: pop.has_reached_stack(frame), "the returned SYN")
    assert not list(sockets.packets(0))


def test_decapsulated_packet_reaches_the_operators_next_program(pop: Pop) -> None:
    program = pop.enter_context(closing(libbpf.BpfObject("xsk_filter")))
    wanted = make_filter(443, None, None, None)
    index = pop.host.namespace.run(netlink.link, DEVICE).index
    program.maps["filter"].update(bytes(4), wanted.pack(index))
    pin = mounts.ensure_bpffs(mounts.BPFFS) / f"{pop.host.namespace.name}-next"
    assert lib.bpf_obj_pin(program.program_fd("xg_to_socket"), bytes(pin)) == 0
    pop.callback(pin.unlink)
    pop.host.tables["dataplane"] |= {"plane": "xdp", "next_program": str(pin)}
    nodes.configure(pop.host)
    pop.host.start_synced()
    sockets = pop.open(lambda: xg.XskSockets.open(DEVICE, xskmap=program.maps["xsks"]))
    assert pop.receiver_of(sockets, DATAGRAM, is_tunnelled=True) == "sockets"
