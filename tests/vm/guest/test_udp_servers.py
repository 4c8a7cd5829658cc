# SPDX-License-Identifier: BSD-2-Clause
"""Tests that servers on zero-copy AF_XDP keep their clients through a change and a drain.

The server's host has a virtio NIC, and the host that forwards has a veth.
"""

import signal
import socket
import subprocess
from contextlib import ExitStack, closing, contextmanager, suppress
from types import SimpleNamespace

import pytest

from pyxdp_gossip import MemberState, Session
from pyxdp_gossip.popbox.processes import python_command
from tests.box.control import request_at
from tests.box.quic_client import QuicClient, dialer
from tests.box.situations.traffic.servers import HTTP3_PORT
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE
from tests.kernel.xsk_link import FAR, NEAR
from tests.vm.guest.far_devices import packet_socket
from tests.vm.guest.two_hosts import PORT, ROUTER, VIP, lead_to, link_to_bridge, two_hosts
from tests.vm.remote import xdp_sockets
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

CLIENTS = 3
BURST = 16  # A client's first three replies in each half second take the stack.
SERVICES = [
    {"vip": VIP, "port": PORT, "protocol": "udp"},
    {"vip": VIP, "port": HTTP3_PORT, "protocol": "udp", "sessions": "quic"},
]


@contextmanager
def borrowed(home, name, namespace, new_name):
    """Moves one of the `pair` fixture's NICs to a namespace, and restores it afterwards."""
    home.ip(f"link set {name} down")
    home.ip(f"link set {name} netns {namespace.name} name {new_name} arp on")
    try:
        yield
    finally:
        namespace.ip(f"link set {new_name} down")
        namespace.ip(f"link set {new_name} netns {home.name} name {name} arp off")
        home.exec(f"sysctl -qw net.ipv6.conf.{name}.disable_ipv6=1")
        home.ip(f"link set {name} up")


@pytest.fixture
def pop(pair, tmp_path):
    """Yields the server's host, the other host with its running node, and the router."""
    nics = ExitStack()

    def connect(host, router):
        if host.tables["host"]["id"] == 1:
            nics.enter_context(borrowed(pair.near, NEAR, host.namespace, DEVICE))
            nics.enter_context(borrowed(pair.far, FAR, router, FAR))
            router.ip(f"link set {FAR} master br0 up")
        else:
            link_to_bridge(host, DEVICE, router)
        host.namespace.ip(f"link set {DEVICE} up")
        return DEVICE

    with two_hosts(tmp_path, connect) as ((owner, other), router), nics:
        for host in (owner, other):
            host.namespace.ip(f"route add default via {ROUTER}")
            host.tables["service"] = SERVICES
            nodes.configure(host)
        lead_to(owner, router)
        with nodes.running(other) as node:
            yield SimpleNamespace(owner=owner, other=other, node=node, router=router)


@contextmanager
def serving(pop, kind):
    """Runs a server with a node on the first host, and asserts a clean exit."""
    words = (kind, str(pop.owner.config), VIP, "--node", "--mode", "zero-copy")
    argv = python_command("tests.box.situations.traffic.xdp_servers", *words)
    space = pop.owner.namespace
    with space.run(lambda: subprocess.Popen(argv, cwd=ROOT, stdout=subprocess.PIPE)) as server:
        try:
            assert server.stdout.readline() == b"ready\n"
            assert [sock["zero_copy"] for sock in space.run(xdp_sockets)] == [True]
            nodes.wait_for_state(pop.node, 1, MemberState.ALIVE)
            yield
        finally:
            server.send_signal(signal.SIGINT)
    assert server.returncode == 0


def replies_in(link, port):
    """Empties a packet socket, and counts the IPv4 datagrams from the VIP's port."""
    found, source = 0, socket.inet_aton(VIP)
    link.setblocking(False)
    with suppress(BlockingIOError):
        while frame := link.recv(64):
            found += frame[26:30] == source and frame[34:36] == port.to_bytes(2)
    return found


def bypasses_the_stack(pop, port, ask):
    """Returns whether the router received more replies during `ask` than the stack sent."""
    with (
        packet_socket(pop.owner.namespace, DEVICE) as stack,
        packet_socket(pop.router, FAR) as wire,
    ):
        ask()
        return replies_in(wire, port) > replies_in(stack, port) + CLIENTS


def assert_clients_are_kept(pop, port, sockets, ask):
    """Moves the next hop, and drains the owner. `ask` asserts that the owner serves all clients."""
    sessions = [Session.udp(sock.getsockname(), (VIP, port)) for sock in sockets]

    def has_sessions():
        ask()
        return all(pop.node.owner(session) == 1 for session in sessions)

    wait_for(has_sessions, "the sessions")
    lead_to(pop.other, pop.router)
    wait_for(lambda: bypasses_the_stack(pop, port, ask), "replies through AF_XDP")
    request_at(pop.owner.folder / "control.sock", "drain")
    nodes.wait_for_state(pop.node, 1, MemberState.DRAINING)
    forwarded = pop.node.stats().stray_forwarded
    ask()
    assert pop.node.stats().stray_forwarded >= forwarded + CLIENTS
    lead_to(pop.owner, pop.router)
    ask()


def test_example_proxy_keeps_its_clients_in_zero_copy_mode(pop):
    with serving(pop, "proxy"), ExitStack() as stack:
        kind = socket.AF_INET, socket.SOCK_DGRAM
        clients = [
            stack.enter_context(pop.router.run(socket.socket, *kind)) for _ in range(CLIENTS)
        ]
        for client in clients:
            client.settimeout(WAIT_TIMEOUT_S)
            client.connect((VIP, PORT))

        def ask():
            for client in clients:
                for _ in range(BURST):
                    client.send(b"?")
                assert all(b"X-Host: 1\r" in client.recv(256) for _ in range(BURST))

        assert_clients_are_kept(pop, PORT, clients, ask)


def test_aioquic_keeps_its_clients_in_zero_copy_mode(pop):
    with serving(pop, "aioquic"), ExitStack() as stack:
        clients = [QuicClient(dialer(pop.router.name, VIP, HTTP3_PORT)) for _ in range(CLIENTS)]
        for client in clients:
            stack.enter_context(closing(client)).connect()

        def ask():
            assert {client.ask() for client in clients for _ in range(2)} == {1}

        assert_clients_are_kept(pop, HTTP3_PORT, [client.socket for client in clients], ask)
