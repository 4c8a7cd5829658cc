# SPDX-License-Identifier: BSD-2-Clause
"""Tests ICMP errors about sessions with and without a real local socket."""

from __future__ import annotations

import contextlib
import itertools
import socket
from typing import Any

from scapy.layers.inet import TCP, UDP
from scapy.packet import Raw

from tests.golden.odd import ERRORS, from_vip, inner_error
from tests.golden.packets import ethernet
from tests.golden.tunnel import RELAY_MARK, decapsulated, flooded, tunnelled
from tests.golden.world import CLIENTS, PEER, PORT, VIPS
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest, Pair, host_under_test
from tests.kernel.live_connection import FAMILIES, Connection, HalfOpen, listen
from tests.model.data_path import Entry

_ports = itertools.count(44000)


def icmp_error(
    family: int, client_port: int, protocol: Any = TCP, kind: str = "unreachable"
) -> Any:
    """Returns a router's ICMP error, as an IP packet, that quotes a packet from VIP to client."""
    quote = bytes(from_vip(family) / protocol(sport=PORT, dport=client_port) / Raw(bytes(8)))
    return inner_error(family, quote, kind)


def direct_verdict(host: HostUnderTest, packet: Any) -> str:
    """Returns the verdict of a packet that arrives directly from the router."""
    return host.run(bytes(ethernet() / packet)).ending


def tunnel_verdicts(host: HostUnderTest, packet: Any) -> set[str]:
    """Returns the verdicts of a packet when another host forwards, floods and relays it here."""
    frames = tunnelled(packet), flooded(packet), tunnelled(packet, mark=RELAY_MARK)
    verdicts = [host.run(frame) for frame in frames]
    for verdict in verdicts:
        assert verdict.action == "drop" or verdict.frame == decapsulated(packet)
    return {verdict.ending for verdict in verdicts}


def test_error_about_a_session_with_a_local_socket_is_passed(
    host: HostUnderTest, live: Connection
) -> None:
    for kind in ERRORS[live.family]:
        packet = icmp_error(live.family, live.client_port, kind=kind)
        assert direct_verdict(host, packet) == "passed_icmp_own"
        assert tunnel_verdicts(host, packet) == {"delivered_icmp"}
    assert direct_verdict(host, icmp_error(live.family, live.client_port + 1000)) == "icmp_flooded"


def test_stale_entry_does_not_divert_an_error_from_its_session(
    host: HostUnderTest, live: Connection
) -> None:
    packet = icmp_error(live.family, live.client_port)
    where = CLIENTS[live.family], live.client_port, TCP_SLOTS[live.family]
    host.put(*where, Entry(PEER))
    try:
        assert direct_verdict(host, packet) == "passed_icmp_own"
    finally:
        host.remove(*where)


def test_error_about_a_session_in_time_wait_is_passed(
    host: HostUnderTest, live: Connection
) -> None:
    live.server.close()
    live.wait_for_state("FIN-WAIT-2")
    packet = icmp_error(live.family, live.client_port)
    assert direct_verdict(host, packet) == "passed_icmp_own"
    live.client.close()
    live.wait_for_state("TIME-WAIT")
    assert direct_verdict(host, packet) == "passed_icmp_own"
    assert tunnel_verdicts(host, packet) == {"delivered_icmp"}


def test_error_about_a_half_open_session_is_passed(
    host: HostUnderTest, pair: Pair, family: int
) -> None:
    pair[0].exec("sysctl -qw net.ipv4.tcp_syncookies=0")
    half = HalfOpen(pair, family, next(_ports))
    try:
        packet = icmp_error(family, half.client_port)
        assert direct_verdict(host, packet) == "passed_icmp_own"
        assert tunnel_verdicts(host, packet) == {"delivered_icmp"}
    finally:
        half.close()


def test_error_is_flooded_if_there_is_only_a_listener(
    host: HostUnderTest, pair: Pair, family: int
) -> None:
    with contextlib.closing(pair[0].run(listen, family)):
        packet = icmp_error(family, next(_ports))
        assert direct_verdict(host, packet) == "icmp_flooded"
        assert tunnel_verdicts(host, packet) == {"icmp_unknown"}


def udp_server(family: int) -> socket.socket:
    """Returns an unconnected UDP socket that is bound to the VIP."""
    server = socket.socket(FAMILIES[family], socket.SOCK_DGRAM)
    server.bind((str(VIPS[family]), PORT))
    return server


def test_flooded_udp_error_is_delivered_only_to_a_connected_socket(
    host: HostUnderTest, pair: Pair, family: int
) -> None:
    port = next(_ports)
    packet = icmp_error(family, port, UDP)
    with contextlib.closing(pair[0].run(udp_server, family)) as server:
        # The session is in no table, so the error is passed just as its datagrams are.
        assert direct_verdict(host, packet) == "passed_icmp_own"
        assert host.run(tunnelled(packet)).ending == "delivered_icmp"
        assert host.run(flooded(packet)).ending == "icmp_unknown"
        server.connect((str(CLIENTS[family]), port))
        assert tunnel_verdicts(host, packet) == {"delivered_icmp"}


def test_explain_agrees_with_the_program_on_errors(
    host: HostUnderTest, pair: Pair, live: Connection
) -> None:
    for port in (live.client_port, live.client_port + 1000):
        frame = bytes(ethernet() / icmp_error(live.family, port))
        found = pair[0].run(host.plane.queries.explain, frame)
        verdict = host.run(frame)
        assert (found.ending, found.output) == (verdict.ending, verdict.frame)


def test_error_causes_no_event_for_the_agent(host: HostUnderTest, live: Connection) -> None:
    host.packet_events()
    for port in (live.client_port, live.client_port + 1000):
        packet = icmp_error(live.family, port)
        direct_verdict(host, packet)
        tunnel_verdicts(host, packet)
    assert host.packet_events() == []


def test_flooded_error_counts_against_the_rate_limit_for_new_flows(pair: Pair) -> None:
    changes = {"flood_rate_pps": 1_000_000, "flood_new_rate_pps": 1}
    with host_under_test(pair[0], is_frozen=True, **changes) as host:
        host.set_flood()
        frame = bytes(ethernet() / icmp_error(4, next(_ports)))
        found = [verdict.ending for verdict in host.run_all([frame] * 50)]
        assert found[0] == "icmp_flooded"
        assert set(found) == {"icmp_flooded", "icmp_dropped"}
        assert found[-2:] == ["icmp_dropped"] * 2
