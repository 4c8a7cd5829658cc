# SPDX-License-Identifier: BSD-2-Clause
"""Tests how the BPF programs report a session's close, and whether they count it as kept."""

from __future__ import annotations

import contextlib
import itertools
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest
from scapy.layers.inet import TCP

from pyxdp_gossip.agent.reset.packets import injected_segment
from pyxdp_gossip.session import Service
from tests.golden.packets import ip
from tests.golden.tunnel import flooded, tunnelled
from tests.golden.world import CLIENTS, PEER, PEERS, PORT, VIPS, VLAN_PEER, underlay
from tests.kernel.dataplane_fixture import (
    TCP_SLOTS,
    Address,
    Event,
    HostUnderTest,
    Pair,
    cookies,
    host_under_test,
    unpacked,
)
from tests.kernel.live_connection import (
    REPAIR_ON,
    TCP_REPAIR,
    WAIT_TIMEOUT_S,
    Connection,
    connected,
    listen,
    numbers,
)
from tests.waiting import wait_for

NO_HOST = 0xFFFF
LINGER_ZERO = struct.pack("ii", 1, 0)
STRAYED, MOVED, ENDED = "8", "9", "10"  # enum xg_event_kind
BY_HOST, BY_CLIENT, CLIENT_RESET, HOST_RESET, UNREAD, SILENT, ABORTED, DISOWNED = range(1, 9)
EVENTS_MAX = 4096
MOVES_MAX = 16  # csrc/bpf/lib/stray_maps.h

_ports = itertools.count(47000)


def packed(client: Address) -> bytes:
    """Returns the address as it is stored in struct xg_event."""
    return client.packed.ljust(16, b"\0")


@pytest.fixture(scope="module")
def host(pair: Pair) -> Iterator[HostUnderTest]:
    with host_under_test(pair[0]) as under_test:
        under_test.namespace.run(under_test.plane.attachments.attach_sessions)
        yield under_test


@pytest.fixture
def live(host: HostUnderTest, pair: Pair, family: int) -> Iterator[Connection]:
    anomalies(host)
    with connected(pair, family, next(_ports)) as connection:
        yield connection


def anomalies(host: HostUnderTest) -> list[Event]:
    return unpacked(bytes(host.plane.maps.anomalies.read(EVENTS_MAX)))


def kept(host: HostUnderTest, family: int) -> int:
    service = Service(VIPS[family], PORT, "tcp")
    return host.plane.reports.outcomes()[service].connections_kept


def inner(live: Connection, flags: str) -> object:
    """Returns a segment from the client, without an Ethernet header."""
    real = numbers(live.server)
    fields = {"seq": real.rcv_nxt, "ack": real.write_seq if "A" in flags else 0}
    return ip(live.family) / TCP(sport=live.client_port, dport=PORT, flags=flags, **fields)


def stray(host: HostUnderTest, live: Connection, flags: str = "A") -> None:
    """Runs a tunnelled segment of the session through XDP. The stack does not receive it."""
    assert host.run(tunnelled(inner(live, flags))).ending == "delivered_stray"


def close_by_host(live: Connection) -> None:
    live.server.close()
    live.client.close()


def close_by_client(live: Connection) -> None:
    live.client.close()
    live.wait_for_state("CLOSE-WAIT")
    live.server.close()


def reset_by_client(live: Connection) -> None:
    live.client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
    live.client.close()


def reset_by_host(live: Connection) -> None:
    live.server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
    live.server.close()


def close_unread(live: Connection) -> None:
    live.client.send(b"unread")
    live.server.recv(1, socket.MSG_PEEK)
    live.server.close()


def close_unread_behind_the_clients_fin(live: Connection) -> None:
    live.client.send(b"unread")
    live.client.close()
    live.wait_for_state("CLOSE-WAIT")
    live.server.close()


def kill(live: Connection) -> None:
    live.inside.exec(f"ss -K sport = :{PORT} and dport = :{live.client_port}")


ENDS: list[tuple[Callable[[Connection], None], int]] = [
    (close_by_host, BY_HOST),
    (close_by_client, BY_CLIENT),
    (reset_by_client, CLIENT_RESET),
    (reset_by_host, HOST_RESET),
    (close_unread, UNREAD),
    (close_unread_behind_the_clients_fin, UNREAD),
    (kill, ABORTED),
]


def wait_for_close(host: HostUnderTest) -> Event:
    seen: list[Event] = []

    def arrived() -> bool:
        seen.extend(anomalies(host))
        return any(event.kind == ENDED for event in seen)

    wait_for(arrived, "the end")
    (found,) = (event for event in seen if event.kind == ENDED)
    return found


@pytest.mark.parametrize(("end", "how"), ENDS, ids=[end.__name__ for end, _ in ENDS])
def test_session_is_counted_at_its_first_stray_and_its_end_is_reported(
    host: HostUnderTest, live: Connection, end: Callable[[Connection], None], how: int
) -> None:
    before = kept(host, live.family)
    stray(host, live)
    assert kept(host, live.family) == before + 1
    stray(host, live)
    end(live)
    found = wait_for_close(host)
    assert (found.seq, found.host, found.slot) == (how, PEER, TCP_SLOTS[live.family])
    assert (found.client, found.port) == (CLIENTS[live.family], live.client_port)
    assert kept(host, live.family) == before + 1


@pytest.mark.parametrize(("end", "how"), ENDS, ids=[end.__name__ for end, _ in ENDS])
def test_session_without_strays_is_reported_only_if_it_was_killed(
    host: HostUnderTest, live: Connection, end: Callable[[Connection], None], how: int
) -> None:
    before = kept(host, live.family)
    end(live)
    if how == ABORTED:
        found = wait_for_close(host)
        assert (found.seq, found.host) == (how, NO_HOST)
    else:
        wait_for(lambda: live.state() in ("", "TIME-WAIT"), "its end")
        assert anomalies(host) == []
    assert kept(host, live.family) == before


def test_first_stray_and_each_move_are_reported_once(host: HostUnderTest, live: Connection) -> None:
    stray(host, live)
    stray(host, live)
    (first,) = anomalies(host)
    assert (first.kind, first.host, first.seq) == (STRAYED, PEER, 0)
    assert host.run(flooded(inner(live, "A"))).ending == "delivered_flood"
    assert anomalies(host) == []  # The flood came from the same host, so it is not a move.
    host.plane.peers.set_peer(VLAN_PEER, underlay(VLAN_PEER), cookies(PEERS[underlay(PEER)]))
    for _ in range(2):
        moved = tunnelled(inner(live, "A"), source=underlay(VLAN_PEER))
        assert host.run(moved).ending == "delivered_stray"
    (then,) = anomalies(host)
    assert (then.kind, then.host) == (MOVED, VLAN_PEER)


def test_per_packet_ecmp_does_not_fill_the_history(host: HostUnderTest, live: Connection) -> None:
    host.plane.peers.set_peer(VLAN_PEER, underlay(VLAN_PEER), cookies(PEERS[underlay(PEER)]))
    for _ in range(50):
        stray(host, live)
        moved = tunnelled(inner(live, "A"), source=underlay(VLAN_PEER))
        assert host.run(moved).ending == "delivered_stray"
    assert [anomaly.kind for anomaly in anomalies(host)] == [STRAYED] + [MOVED] * MOVES_MAX


@contextmanager
def unreachable_client(live: Connection) -> Iterator[None]:
    """Drops all packets of the connection that go to the client."""
    table = f"{'ip' if live.family == 4 else 'ip6'} gone"
    live.outside.exec(f"nft add table {table}")
    try:
        live.outside.exec(f"nft add chain {table} in {{ type filter hook input priority 0 ; }}")
        live.outside.exec(f"nft add rule {table} in tcp dport {live.client_port} drop")
        yield
    finally:
        live.outside.exec(f"nft delete table {table}")


@pytest.mark.parametrize("has_strays", [True, False])
def test_timeout_is_reported(host: HostUnderTest, live: Connection, has_strays: bool) -> None:
    if has_strays:
        stray(host, live)
    with unreachable_client(live):
        live.server.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 100)
        live.server.send(b"anybody there?")
        assert wait_for_close(host).seq == SILENT


def test_reset_after_the_proxys_close_is_not_attributed_to_the_client(
    host: HostUnderTest, live: Connection
) -> None:
    """The client's request crosses the close of an idle connection, and the kernel resets it."""
    stray(host, live)
    with unreachable_client(live):
        live.server.close()
        live.client.send(b"one more request")
        assert wait_for_close(host).seq == BY_HOST


def test_connection_that_the_client_lost_is_reported_as_disowned(
    host: HostUnderTest, live: Connection
) -> None:
    """As after a wrong reset, the client answers any segment with a reset without ACK."""
    stray(host, live)
    live.client.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, REPAIR_ON)
    live.client.close()  # In repair mode, close() sends nothing.
    stray(host, live, "R")
    live.server.send(b"anybody there?")
    assert wait_for_close(host).seq == DISOWNED


def test_stray_without_ack_does_not_mark_its_session(host: HostUnderTest, live: Connection) -> None:
    stray(host, live, "R")
    assert anomalies(host) == []


def test_resets_are_counted_by_service(host: HostUnderTest, pair: Pair, family: int) -> None:
    service = Service(VIPS[family], PORT, "tcp")
    before = host.plane.reports.outcomes()[service].vip_resets
    with pytest.raises(ConnectionRefusedError):  # A local health check does not count as a client.
        pair[0].run(socket.create_connection, (str(VIPS[family]), PORT), WAIT_TIMEOUT_S)
    with pytest.raises(ConnectionRefusedError):
        pair[1].run(socket.create_connection, (str(VIPS[family]), PORT), WAIT_TIMEOUT_S)
    with connected(pair, family, next(_ports)) as live:
        reset_by_host(live)
    assert host.plane.reports.outcomes()[service].vip_resets == before + 2


@pytest.mark.parametrize("is_served", [True, False], ids=["with a listener", "without"])
def test_reset_caused_by_the_agent_is_counted_separately(
    host: HostUnderTest, pair: Pair, family: int, is_served: bool
) -> None:
    slot, agent_resets = TCP_SLOTS[family], host.plane.maps.outcomes.agent_resets
    segment = injected_segment(
        host.plane.settings.by_slot[slot], CLIENTS[family], next(_ports), 7, 9
    )
    before = agent_resets(slot)
    with contextlib.ExitStack() as stack:
        if is_served:
            stack.enter_context(contextlib.closing(pair[0].run(listen, family)))
        pair[0].run(host.plane.queries.inject, segment)
        wait_for(lambda: agent_resets(slot) == before + 1, "a reset")


def test_tracepoint_pins_are_removed_on_detach(pair: Pair) -> None:
    with host_under_test(pair[0]) as under_test:
        pins = under_test.plane.settings.pins
        pair[0].run(under_test.plane.attachments.attach_sessions)
        assert (pins / "resets").exists()
    assert not pins.exists()
