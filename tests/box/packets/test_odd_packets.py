# SPDX-License-Identifier: BSD-2-Clause
"""Tests that real fragments and ICMP errors reach the owner, wherever ECMP sends them."""

import random
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.session import Session
from tests.box.families import ipv4_first, ipv6_first
from tests.box.host_maps import session_key
from tests.box.kept import KeepPop
from tests.box.packets.udp_sockets import udp_socket
from tests.box.pop import AGENTS, NO_AGENT, RunningPop, nothing_misdelivered
from tests.box.sockets import VIPS
from tests.box.static_host import services
from tests.box.traffic import Connection, session_of

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

OWNER, OTHER = 1, 2
DATAGRAM_BYTES = 4000  # This makes three fragments at the client's MTU of 1500.
LATER_FRAGMENTS = 2
SMALL_MTU = 1400
PART_BYTES = 20_000


# ---- UDP in fragments ----


@pytest.fixture
def udp_pop(keep_pop: KeepPop) -> RunningPop:
    """Returns a POP without agents, whose tables the test writes itself.

    Without a loop, a full-size fragment needs room for the tunnel (docs/reference/hosts.md).
    """
    return keep_pop(NO_AGENT, mtu=1600)


def claim_udp(pop: RunningPop, session: Session, owner: int) -> None:
    """Writes a UDP session into the tables of all hosts, as if `owner` had claimed it."""
    key = session_key(session, services()[session.service])
    for host in pop.box.host_ids:
        pop.maps(host).tamper(session.family, lambda table: table.put(key, owner))


@pytest.mark.full
@ipv4_first
def test_fragmented_datagram_reaches_its_owner(udp_pop: RunningPop, family: int) -> None:
    box, payload = udp_pop.box, random.Random(family).randbytes(DATAGRAM_BYTES)
    client = udp_socket(box.client_namespace(1), family, "", 0)
    server, wrong = (
        udp_socket(box.host_namespace(host), family, VIPS[family], names.VIP_PORT)
        for host in (OWNER, OTHER)
    )
    with client, server, wrong:
        tcp = session_of(client.getsockname()[1], family)
        ends = f"{tcp.client}", f"{tcp.service.vip}"
        ends = ends if family == 4 else (f"[{ends[0]}]", f"[{ends[1]}]")
        session = Session.udp(f"{ends[0]}:{tcp.client_port}", f"{ends[1]}:{names.VIP_PORT}")
        claim_udp(udp_pop, session, OWNER)
        box.set_next_hops([OTHER])
        client.sendto(payload, (VIPS[family], names.VIP_PORT))
        received, sender = server.recvfrom(2 * DATAGRAM_BYTES)
        assert received == payload
        server.sendto(b"got it", sender)
        assert client.recv(100) == b"got it"
        wrong.setblocking(False)
        with pytest.raises(BlockingIOError):
            wrong.recv(2 * DATAGRAM_BYTES)
    assert udp_pop.count(OTHER, "stray_forwarded") == 1
    assert udp_pop.count(OTHER, "fragment_forwarded") == LATER_FRAGMENTS
    assert udp_pop.count(OWNER, "delivered_udp") == 1
    assert udp_pop.count(OWNER, "delivered_fragment") == LATER_FRAGMENTS


# ---- ICMP errors ----


@pytest.fixture(params=[AGENTS, pytest.param(NO_AGENT, marks=pytest.mark.full)])
def pop(request: pytest.FixtureRequest, keep_pop: KeepPop) -> RunningPop:
    """Returns three hosts with real proxies, which flood without agents and forward with them."""
    return keep_pop(request.param)


@contextmanager
def narrow(box: Box) -> Iterator[None]:
    """Lowers the MTU of the router's link to the client, so that the router sends ICMP errors."""
    device, space = names.client_port(1), box.router_namespace()
    box.run_in(space, ["ip", "link", "set", device, "mtu", str(SMALL_MTU)])
    try:
        yield
    finally:
        box.run_in(space, ["ip", "link", "set", device, "mtu", str(names.CLIENT_MTU)])


def download(connection: socket.socket) -> None:
    """Downloads part of a long file, which the server sends in packets of its path MTU."""
    request = f"GET /long HTTP/1.1\r\nHost: vip\r\nRange: bytes=0-{PART_BYTES - 1}\r\n\r\n"
    connection.sendall(request.encode())
    data = b""
    while len(data.partition(b"\r\n\r\n")[2]) < PART_BYTES:
        chunk = connection.recv(65536)
        assert chunk, "the connection ended in the middle of the file"
        data += chunk
    assert data.startswith(b"HTTP/1.1 206 "), data[:80]


def path_mtu(box: Box, host: int, client_port: int) -> int:
    """Returns the path MTU that the host's kernel has for a connection."""
    show = ["ss", "-Htin", "dport", "=", f":{client_port}"]
    found = re.search(r"\bpmtu:(\d+)", box.run_in(box.host_namespace(host), show))
    assert found, f"host {host} has no such connection"
    return int(found[1])


@ipv6_first
def test_icmp_error_from_a_router_reaches_the_owners_socket(pop: RunningPop, family: int) -> None:
    box = pop.box
    box.set_next_hops([OWNER])
    connection = Connection(box, family).connect()
    assert connection.ask() == OWNER
    pop.wait_owner(session_of(connection.port, family), OWNER)
    assert path_mtu(box, OWNER, connection.port) > SMALL_MTU
    box.set_next_hops([OTHER])
    with nothing_misdelivered(box), narrow(box):
        download(connection.socket)
        assert path_mtu(box, OWNER, connection.port) == SMALL_MTU
    sent = "icmp_flooded" if pop.mode == NO_AGENT else "icmp_forwarded"
    assert pop.count(OTHER, sent) > 0
    assert pop.count(OWNER, "delivered_icmp") > 0
    if pop.mode == NO_AGENT:
        assert pop.count(3, "icmp_unknown") > 0
    connection.close()
