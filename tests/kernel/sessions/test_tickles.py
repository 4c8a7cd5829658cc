# SPDX-License-Identifier: BSD-2-Clause
"""Tests that clients reply to a tickle, also from behind a firewall or a NAT."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import pytest
from scapy.layers.inet import TCP
from scapy.layers.l2 import Ether

from pyxdp_gossip._native import pack_key4, pack_key6
from pyxdp_gossip.agent.reset.packets import ClientPackets
from pyxdp_gossip.event_records import EventKind, EventRecord, record_of_key
from pyxdp_gossip.forward.forwarder import pack_services
from pyxdp_gossip.linux.netlink.socket_buffers import set_buffers
from pyxdp_gossip.session import Service
from tests.kernel.live_connection import numbers, set_initial_sequence_number
from tests.kernel.namespaces import Namespace, connect
from tests.waiting import WAIT_TIMEOUT_S, wait_for

# Each connection has random sequence numbers, so a tickle that suits only half of them fails the
# test.
CONNECTIONS: Final = 60
PORT: Final = 443
HALF: Final = 1 << 31
MAX_CLIENT_WINDOW: Final = 1 << 20
NETS: Final = {4: ("10.1.0.", "10.2.0.", 24), 6: ("fd01::", "fd02::", 64)}
PACK_KEY: Final = {4: pack_key4, 6: pack_key6}
DROP_INVALID = """
table inet t {
  chain f { type filter hook forward priority 0; policy drop;
    ct state established,related accept; iifname "rc" ct state new accept; }
}"""
DROP_INVALID_BOTH_WAYS = """
table inet t {
  chain f { type filter hook forward priority 0; ct state invalid counter drop; }
}"""
MASQUERADE = """
table inet t {
  chain p { type nat hook postrouting priority 100; oifname "rs" masquerade; }
  chain f { type filter hook forward priority 0; ct state invalid drop; }
}"""


@pytest.fixture
def spaces() -> Iterator[tuple[Namespace, Namespace, Namespace]]:
    """Yields the namespaces of the clients, a router, and a server behind the router."""
    with ExitStack() as stack:
        made = [Namespace(f"xgt{os.getpid()}-tickle-{end}") for end in "crs"]
        for space in made:
            stack.callback(space.remove)
        clients, router, server = made
        connect(clients, "cr", router, "rc")
        connect(server, "sr", router, "rs")
        for family, (near, far, length) in NETS.items():
            clients.ip(f"addr add {near}2/{length} dev cr")
            router.ip(f"addr add {near}1/{length} dev rc")
            server.ip(f"addr add {far}2/{length} dev sr")
            router.ip(f"addr add {far}1/{length} dev rs")
            clients.ip(f"-{family} route add default via {near}1")
            server.ip(f"-{family} route add default via {far}1")
        router.exec("sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")
        yield clients, router, server


def sniffer() -> socket.socket:
    """Captures the frames at the server's interface, in both directions."""
    opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
    opened.bind(("sr", 0))
    set_buffers(opened, receive=8 << 20)
    opened.setblocking(False)
    return opened


def ports_of(sniffed: socket.socket) -> set[int]:
    """Returns the client ports of the segments that arrived since the last call.

    Resets are ignored, because a NAT sends resets of its own.
    """
    found = set()
    while True:
        try:
            data, address = sniffed.recvfrom(200)
        except BlockingIOError:
            return found
        frame = Ether(data)
        if address[2] != socket.PACKET_OUTGOING and TCP in frame and "R" not in frame[TCP].flags:
            found.add(frame[TCP].sport)


def last_packet(accepted: socket.socket, family: int) -> bytes:
    """Returns a struct xg_event for the segment that this socket's client would send now."""
    address, port, *_ = accepted.getpeername()
    there, source = numbers(accepted), ip_address(address).packed.ljust(16, b"\0")
    fields = family, 0, port, 0, there.rcv_nxt, there.write_seq, source, 0
    return EventRecord(EventKind.LOST_CLIENT, *fields).pack()


@pytest.fixture(params=[4, 6])
def family(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture(params=[DROP_INVALID, MASQUERADE], ids=["firewall", "nat"])
def listener(
    spaces: tuple[Namespace, Namespace, Namespace],
    tmp_path: Path,
    family: int,
    request: pytest.FixtureRequest,
) -> Iterator[socket.socket]:
    """Yields the server's listener, behind a router with the rules of this parameter."""
    _, router, server = spaces
    (tmp_path / "rules").write_text(request.param)
    router.exec(f"nft -f {tmp_path / 'rules'}")
    end, kind = (NETS[family][1] + "2", PORT), socket.AF_INET if family == 4 else socket.AF_INET6
    with server.run(lambda: socket.create_server(end, family=kind, backlog=CONNECTIONS)) as opened:
        yield opened


@pytest.mark.parametrize("are_known", [False, True], ids=["unknown numbers", "known numbers"])
def test_each_idle_client_replies_to_a_tickle(
    spaces: tuple[Namespace, Namespace, Namespace],
    listener: socket.socket,
    family: int,
    are_known: bool,
) -> None:
    clients, _, server = spaces
    vip = listener.getsockname()[0]
    with ExitStack() as stack:
        keys = records = b""
        expected: set[int] = set()
        for _ in range(CONNECTIONS):
            client = clients.run(socket.create_connection, (vip, PORT), WAIT_TIMEOUT_S)
            accepted, (address, port, *_) = listener.accept()
            stack.enter_context(client), stack.enter_context(accepted)
            accepted.sendall(b"x" * 100)
            assert len(client.recv(100)) == 100
            keys += PACK_KEY[family](ip_address(address).packed, port, 0)
            records += last_packet(accepted, family)
            # The next test covers the rare numbers for which a single tickle is dropped.
            if not are_known or numbers(accepted).write_seq % HALF < HALF - MAX_CLIENT_WINDOW:
                expected.add(port)
        packets = stack.enter_context(server.run(ClientPackets))
        sniffed = stack.enter_context(closing(server.run(sniffer)))
        ports_of(sniffed)
        services = pack_services({0: Service(ip_address(vip), PORT, "tcp")})
        if are_known:
            packets.tickle_known(records, services)
        else:
            packets.tickle_all(family, keys, services)
        answered: set[int] = set()

        def all_did() -> bool:
            answered.update(ports_of(sniffed))
            return answered >= expected

        wait_for(all_did, f"{len(expected)} answers")


def test_tickle_with_syn_passes_the_hosts_own_nat_and_breaks_nothing(spaces, listener, family):
    clients, _, server = spaces
    vip, published = listener.getsockname()[0], PORT + 1
    server.exec("nft add table inet t")
    server.exec("nft add chain inet t p { type nat hook prerouting priority dstnat ; }")
    server.exec(f"nft add rule inet t p tcp dport {published} redirect to :{PORT}")
    services = pack_services({0: Service(ip_address(vip), published, "tcp")})
    with clients.run(socket.create_connection, (vip, published), WAIT_TIMEOUT_S) as client:
        accepted, (address, port, *_) = listener.accept()
        key = PACK_KEY[family](ip_address(address).packed, port, 0)
        with accepted, server.run(ClientPackets) as packets, server.run(sniffer) as sniffed:
            packets.tickle_all(family, key, services, with_syn=True)
            wait_for(lambda: port in ports_of(sniffed), "the answer")
            accepted.sendall(b"x")
            assert client.recv(1) == b"x"


@pytest.mark.parametrize(
    ("number", "is_dropped"),
    [(HALF - MAX_CLIENT_WINDOW, False), (HALF - 1000, True), (HALF, False), (2**32 - 1000, True)],
)
def test_firewall_drops_a_single_tickle_only_within_a_window_of_the_boundary(
    spaces: tuple[Namespace, Namespace, Namespace], tmp_path: Path, number: int, is_dropped: bool
) -> None:
    """Shows the limit that csrc/raw/tickle.h describes, and that four segments do not have it."""
    clients, router, server = spaces
    (tmp_path / "rules").write_text(DROP_INVALID_BOTH_WAYS)
    router.exec(f"nft -f {tmp_path / 'rules'}")
    client, vip = (ip_address(net + "2") for net in NETS[4][:2])
    services = pack_services({0: Service(vip, PORT, "tcp")})
    with (
        clients.run(socket.create_server, (str(client), 50_000)),
        server.run(socket.socket) as connection,
        server.run(ClientPackets) as packets,
    ):
        # The server opens the connection, because a listener cannot choose its sequence number.
        set_initial_sequence_number(connection, number)
        connection.bind((str(vip), PORT))
        connection.connect((str(client), 50_000))
        with closing(server.run(sniffer)) as sniffed:
            packets.tickle_known(last_packet(connection, 4), services)
            if is_dropped:
                wait_for(lambda: "packets 1 " in router.exec("nft list ruleset"), "the drop")
                assert not ports_of(sniffed)
                packets.tickle_all(4, pack_key4(client.packed, 50_000, 0), services)
            wait_for(lambda: ports_of(sniffed), "the answer")


@pytest.mark.parametrize("method", ["tickle_all", "tickle_known", "revert_backoff"])
def test_every_tickle_has_an_open_window(
    spaces: tuple[Namespace, Namespace, Namespace], family: int, method: str
) -> None:
    """The lwIP stack adopts the window of a segment even if it otherwise rejects the segment."""
    server = spaces[2]
    client, vip = (ip_address(net + "2") for net in NETS[family][:2])
    services = {0: Service(vip, PORT, "tcp")}
    key = PACK_KEY[family](client.packed, 50_000, 0)
    record = record_of_key(family, key, 1, 2)
    arguments = {
        "tickle_all": (family, key, pack_services(services)),
        "tickle_known": (record, pack_services(services)),
    }.get(method, (record, services))
    windows: list[int] = []
    with server.run(ClientPackets) as packets, closing(server.run(sniffer)) as sniffed:
        getattr(packets, method)(*arguments)

        def all_were_sent() -> bool:
            with suppress(BlockingIOError):
                while frame := Ether(sniffed.recv(200)):
                    if TCP in frame and frame[TCP].sport == PORT:
                        windows.append(frame[TCP].window)
            return len(windows) >= (4 if method == "tickle_all" else 1)

        wait_for(all_were_sent, "the tickles")
    assert set(windows) == {0xFFFF}


def test_client_accepts_a_reset_built_from_its_own_numbers(
    spaces: tuple[Namespace, Namespace, Namespace], listener: socket.socket, family: int
) -> None:
    clients, _, server = spaces
    vip = listener.getsockname()[0]
    with (
        clients.run(socket.create_connection, (vip, PORT), WAIT_TIMEOUT_S) as client,
        listener.accept()[0] as accepted,
        server.run(ClientPackets) as packets,
    ):
        services = pack_services({0: Service(ip_address(vip), PORT, "tcp")})
        packets.reset_known(last_packet(accepted, family), services)
        with pytest.raises(ConnectionResetError):
            client.recv(1)
