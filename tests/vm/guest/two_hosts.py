# SPDX-License-Identifier: BSD-2-Clause
"""Sets up two hosts with agents behind a router. The client runs in the router's namespace."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from pyxdp_gossip import Node, Session, Statistics
from tests.kernel.agent_host import DEVICE, WAIT_TIMEOUT_S, AgentHost, agent_host, wait_for
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.namespaces import Namespace
from tests.kernel.nodes import SERVICES, Pair, both, configure
from tests.vm.timeouts import extend_timeouts

VIP, PORT = "198.51.100.1", 80
CLIENT, ROUTER = "203.0.113.9", "10.8.0.1"
PORTS: Final = ("port0", "port1")  # The ports of a bond.
QUIET: Final = "tx off tso off gso off"
# The data of one upload. It fits into the buffers along the path, so `sendall` returns before the
# server starts to read.
SENT = bytes(range(256)) * 250


def link_to_bridge(host: AgentHost, device: str, router: Namespace) -> str:
    """Connects the host to the router's bridge with a veth, and returns the bridge port's name."""
    port = f"{device}-{host.address.rpartition('.')[2]}"
    host.namespace.ip(f"link add {device} type veth peer name {port} netns {router.name}")
    host.namespace.exec(f"ethtool -K {device} {QUIET}")
    router.exec(f"ethtool -K {port} {QUIET} gro on")
    router.ip(f"link set {port} master br0 up")
    return port


def connect_bond(host: AgentHost, router: Namespace) -> str:
    """Connects the host to the router with an active-backup bond of two links."""
    inside = host.namespace
    inside.ip(f"link add {DEVICE} type bond mode active-backup miimon 20")
    for port in PORTS:
        link_to_bridge(host, port, router)
        inside.ip(f"link set {port} master {DEVICE}")
    inside.ip(f"link set {DEVICE} up")
    return DEVICE


@contextmanager
def two_hosts(
    folder: Path, connect: Callable[[AgentHost, Namespace], str], tag: int | None = None
) -> Iterator[tuple[Pair, Namespace]]:
    """Yields the router and the two hosts, which are configured but have no agents yet.

    Args:
        connect: a function that creates a host's interface and returns its name.
        tag: the id of the router's VLAN, or None for no VLAN.
    """
    extend_timeouts()
    with (
        own_namespaces() as make,
        agent_host(make("a"), folder, 1) as one,
        agent_host(make("b"), folder, 2) as two,
    ):
        router = make("r")
        router.ip("link add br0 type bridge mcast_snooping 0")
        router.ip("link set br0 up")
        router.exec(f"ethtool -K br0 {QUIET}")
        device = "br0"
        if tag is not None:
            device = f"br0.{tag}"
            router.ip(f"link add link br0 name {device} type vlan id {tag}")
            router.ip(f"link set {device} up")
            router.exec(f"ethtool -K {device} {QUIET}")
        router.ip(f"addr add {ROUTER}/24 dev {device}")
        router.ip(f"addr add {CLIENT}/32 dev lo")
        for host in (one, two):
            interface = connect(host, router)
            host.namespace.ip(f"addr add {host.address}/24 dev {interface}")
            host.namespace.ip(f"addr add {VIP}/32 dev lo")
            host.namespace.ip(f"route add {CLIENT} via {ROUTER}")
            host.tables["service"] = SERVICES
            host.config.write_text("")
            configure(host, interface=interface)
        yield (one, two), router


def bound(device: str) -> socket.socket:
    """Returns a TCP socket in the calling thread's namespace that is bound to a device."""
    made = socket.socket()
    made.settimeout(WAIT_TIMEOUT_S)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
    return made


def lead_to(host: AgentHost, router: Namespace) -> None:
    """Makes the host the router's next hop for the VIP."""
    router.ip(f"route replace {VIP} via {host.address} src {CLIENT}")


def upload_over_a_change(
    hosts: Pair, router: Namespace, meanwhile: Callable[[], object]
) -> Statistics:
    """Asserts that an upload to the first host continues when the route moves to the second host.

    Args:
        meanwhile: a function that is called between two parts of the upload.

    Returns:
        The statistics of the second host.
    """
    with both(hosts) as (_, node):
        return upload_by(node, hosts, router, meanwhile)


def upload_by(
    node: Node,
    hosts: Pair,
    router: Namespace,
    meanwhile: Callable[[], object] = lambda: None,
    segment: int = 0,
) -> Statistics:
    """Works like `upload_over_a_change`, but with agents that are already running.

    Args:
        node: the node of the second host.
        segment: the minimum MSS that the client's connection must have, in bytes.
    """
    owner, other = hosts
    lead_to(owner, router)
    before = node.stats().stray_forwarded
    listener = owner.namespace.run(socket.create_server, (VIP, PORT))
    client = router.run(socket.create_connection, (VIP, PORT), WAIT_TIMEOUT_S, (CLIENT, 0))
    with listener, client:
        assert client.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) >= segment
        server, _ = listener.accept()
        server.settimeout(WAIT_TIMEOUT_S)
        with server, server.makefile("rb") as stream:
            client.sendall(b"first")
            assert stream.read(5) == b"first"
            lead_to(other, router)
            client.sendall(SENT)
            assert stream.read(len(SENT)) == SENT
            meanwhile()
            # The test's sockets are in no host's cgroup, so no sockops program reports them. The
            # owner claims the session only when it receives a flooded packet of it.
            session = Session.tcp(client.getsockname(), (VIP, PORT))
            wait_for(lambda: node.owner(session) is not None, "the owner to be known")
            client.sendall(SENT)
            assert stream.read(len(SENT)) == SENT
            wait_for(lambda: node.stats().stray_forwarded > before, "a stray")
            return node.stats()
