# SPDX-License-Identifier: BSD-2-Clause
"""Measures the calls of a header template, building a forwarder, and forwarding strays."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable
from ipaddress import IPv4Address
from typing import Final

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether
from scapy.packet import Packet

from bench.micro.conftest import Timed
from pyxdp_gossip import Forwarder, HeaderTemplate, OwnerStates, Service, Session, SessionTable
from pyxdp_gossip import session_key as key_of

OWN, PEER = 3, 7
BURST: Final = 64
FIRST_PORT: Final = 50_000
SERVICES: Final = {0: Service(IPv4Address("198.51.100.1"), 443, "tcp")}
CLIENT: Final = IPv4Address("203.0.113.9")
ETH_LEN, OUTER_LEN = 14, 58  # GUE over IPv4 adds 44 bytes to the Ethernet header.
FRAME_LENS: Final = (60, 1514)
GUE: Final = bytes.fromhex("03040000") + bytes(12)
COPY: Final = "joining the bytes"


def frame(port: int, frame_len: int) -> bytes:
    """Builds a client's TCP ACK, with enough payload to reach `frame_len`."""
    vip = SERVICES[0].vip
    tcp = struct.pack("!HHIIBBHHH", port, 443, 1, 1, 0x50, 0x10, 0x400, 0, 0)
    total = max(40, frame_len - ETH_LEN)
    ip = struct.pack(
        "!BBHHHBBH4s4s", 0x45, 0, total, 0, 0, 64, 6, 0, CLIENT.packed, vip.packed
    )  # fmt: skip
    head = bytes.fromhex("0200000000030200000000fe0800") + ip + tcp
    return head + bytes(frame_len - len(head))


def template() -> HeaderTemplate:
    """Builds the header template for GUE over IPv4 to the peer."""
    return HeaderTemplate.build(
        source=IPv4Address("10.8.0.13"),
        destination=IPv4Address("10.8.0.17"),
        source_mac=bytes.fromhex("020000000003"),
        destination_mac=bytes.fromhex("020000000007"),
        tunnel_port=6080,
        cookie=bytes(8),
        mtu=1600,
    )


def forwarder() -> Forwarder:
    """Builds a forwarder for which all test frames are strays."""
    owners = OwnerStates()
    tables = SessionTable(4, 1024, owners), SessionTable(6, 2, owners)
    owners.activate(PEER)
    for port in range(FIRST_PORT, FIRST_PORT + BURST):
        session = Session.tcp(f"{CLIENT}:{port}", "198.51.100.1:443")
        tables[0].put(key_of(session, SERVICES), PEER)
    return Forwarder.build(OWN, SERVICES, *tables, owners, {PEER: template()})


def scapy_headers() -> Packet:
    """Builds the same headers as `template()`."""
    outer: Packet = (
        Ether(src="02:00:00:00:00:03", dst="02:00:00:00:00:07")
        / IP(src="10.8.0.13", dst="10.8.0.17", id=0, flags="DF")
        / UDP(sport=50_000, dport=6080)
    )
    return outer / GUE


def test_build(paired: Timed) -> None:
    assert len(bytes(scapy_headers())) == len(bytes(template())) == OUTER_LEN
    paired("HeaderTemplate.build", template, "scapy", lambda: bytes(scapy_headers()))


@pytest.mark.parametrize("peer", ["scapy", COPY])
@pytest.mark.parametrize("frame_len", FRAME_LENS)
def test_apply(paired: Timed, frame_len: int, peer: str) -> None:
    """Encapsulates one frame. scapy gets its headers ready-made too, and parses nothing."""
    ours, headers, packet = template(), scapy_headers(), frame(FIRST_PORT, frame_len)
    outer = bytes(ours)
    peers: dict[str, Callable[[], bytes]] = {
        "scapy": lambda: bytes(headers / packet[ETH_LEN:]),
        COPY: lambda: outer + packet[ETH_LEN:],
    }
    theirs = peers[peer]
    assert len(ours.apply(packet)) == len(theirs())
    paired(f"HeaderTemplate.apply, {frame_len} bytes", lambda: ours.apply(packet), peer, theirs)


@pytest.mark.parametrize("frame_len", FRAME_LENS)
def test_strip(paired: Timed, frame_len: int) -> None:
    """Decapsulates one frame. The floor checks nothing."""
    ours = template()
    sent = ours.apply(frame(FIRST_PORT, frame_len))
    assert ours.strip(sent) == sent[OUTER_LEN:]
    paired(
        f"HeaderTemplate.strip, {frame_len} bytes", lambda: ours.strip(sent),
        "slicing the bytes", lambda: sent[OUTER_LEN:],
    )  # fmt: skip


@pytest.mark.parametrize("count", [2, 2048])
def test_build_forwarder(paired: Timed, count: int) -> None:
    """Builds a forwarder for 200 hosts. The floor packs VIPs and ports that are already apart."""
    endpoints = [(f"198.51.100.{number % 256}", 443 + number // 256) for number in range(count)]
    services = [f"{vip}:{port}" for vip, port in endpoints]
    table, templates = SessionTable(sessions=1), {host: template() for host in range(200)}
    paired(
        f"Forwarder.build, {count:,} services",
        lambda: Forwarder.build(OWN, services, table, templates=templates),
        "inet_aton", lambda: [socket.inet_aton(vip) + port.to_bytes(2) for vip, port in endpoints],
    )  # fmt: skip


@pytest.mark.parametrize("frame_len", FRAME_LENS)
def test_forward(paired: Timed, frame_len: int) -> None:
    """Parses, looks up, encapsulates and counts a burst of frames."""
    ours, outer = forwarder(), bytes(template())
    frames = [frame(FIRST_PORT + number, frame_len) for number in range(BURST)]
    assert {verdict for verdict, _ in ours.forward(frames)} == {"stray_forwarded"}
    paired(
        f"Forwarder.forward, {frame_len} bytes", lambda: ours.forward(frames),
        COPY, lambda: [outer + frame[ETH_LEN:] for frame in frames],
        items=BURST, unit="frame",
    )  # fmt: skip
