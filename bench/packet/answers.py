# SPDX-License-Identifier: BSD-2-Clause
"""Measures the per-packet cost of a UDP service's traffic, and of other outgoing packets.

The tc egress program records each client to which a UDP service replies. The `floor` row gives a
lower bound for that program's cost: it measures a program that reads one field of the packet and
passes the packet. Each row repeats one packet, so the entries of the two maps involved stay in the
CPU cache. All figures therefore depend only on the instruction count and on the cost of cached map
lookups.
"""

from __future__ import annotations

import socket
import struct
from ipaddress import IPv4Address
from typing import Any, Final

from bench.harness.machine import repeat
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.linux.bpf import libbpf

CLIENT_ID, SERVER_ID = b"a client", b"a server"
SHORT: Final = b"\x40" + SERVER_ID + bytes(40)
"""A datagram with a short header, as an established QUIC connection sends it."""
HANDSHAKE: Final = 0xE0
FLIGHT_LEN: Final = 1200  # RFC 9000 section 14.1. A short Initial of the server opens no session.


def long_header_datagram(first: int, destination: bytes, source: bytes) -> bytes:
    """Builds a QUIC version 1 datagram with a long header."""
    ids = bytes([len(destination)]) + destination + bytes([len(source)]) + source
    return bytes([first, 0, 0, 0, 1]) + ids + bytes(60)


def frame(
    protocol: int, source: tuple[IPv4Address, int], to: tuple[IPv4Address, int], data: bytes
) -> bytes:
    """Builds an Ethernet frame with IPv4 and UDP. For TCP, only the ports are meaningful."""
    udp = struct.pack("!HHHH", source[1], to[1], 8 + len(data), 0) + data
    ip = struct.pack(
        "!BBHHHBBH4s4s", 0x45, 0, 20 + len(udp), 0, 0, 64, protocol, 0, source[0].packed,
        to[0].packed,
    )  # fmt: skip
    return bytes(12) + b"\x08\x00" + ip + udp


def measure(
    plane: Dataplane,
    ingress: int,
    service: tuple[IPv4Address, int],
    client: IPv4Address,
    *,
    repeats: int,
    runs: int,
) -> list[dict[str, Any]]:
    """Returns a row for each kind of packet.

    Call this function from the network namespace of `plane`.

    Args:
        ingress: the descriptor of the XDP program.
        service: the address and port of a UDP service whose `sessions` mode is "quic".
        runs: the number of program runs for one sample.
    """
    assert plane.maps.egress is not None
    egress = plane.maps.egress.program_fd("xg_answers")
    floor = plane.maps.program_fd("xg_ingress")
    known, new = (client, 30_000), (client, 30_001)
    udp, tcp = socket.IPPROTO_UDP, socket.IPPROTO_TCP
    flight = long_header_datagram(0xC0, CLIENT_ID, SERVER_ID).ljust(FLIGHT_LEN, b"\0")
    libbpf.run_program(egress, frame(udp, service, known, flight))
    libbpf.run_program(
        ingress, frame(udp, known, service, long_header_datagram(HANDSHAKE, SERVER_ID, CLIENT_ID))
    )
    if not list(plane.maps.by_name["answered_clients"].each_key()):
        raise RuntimeError("the handshake has not opened a session")
    kinds = {
        "leaves: floor": (floor, frame(tcp, service, known, SHORT)),
        "leaves: TCP": (egress, frame(tcp, service, known, SHORT)),
        "leaves: UDP of no service": (egress, frame(udp, (service[0], 9), known, SHORT)),
        "leaves: UDP of a session": (egress, frame(udp, service, known, SHORT)),
        "comes: UDP of a session, before the table has it": (
            ingress,
            frame(udp, known, service, SHORT),
        ),
        "comes: UDP that opens a session": (
            ingress,
            frame(udp, new, service, long_header_datagram(0xC0, b"x" * 8, b"")),
        ),
    }
    rows = []
    for what, (program, packet) in kinds.items():

        def run_once(program: int = program, packet: bytes = packet) -> float:
            return float(libbpf.run_program(program, packet, repeat=runs).duration_ns)

        rows.append(
            {"what": what, "entries": 1, "unit": "ns per packet", **repeat(run_once, repeats)}
        )
    return rows
