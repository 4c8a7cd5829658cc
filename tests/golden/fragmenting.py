# SPDX-License-Identifier: BSD-2-Clause
"""Defines the golden packets that an AF_XDP loop fragments because they exceed the path MTU.

Scapy computes the expected fragments. Without a loop, the XDP program sends an ICMP error to the
sender instead. The rows are independent, except that a first fragment must precede its later ones.
The TCP segments are those that cannot be cut (cutting.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from scapy.layers.inet import IP, UDP, fragment
from scapy.layers.inet6 import IPv6, IPv6ExtHdrFragment, fragment6
from scapy.layers.l2 import Ether
from scapy.packet import Raw

from tests.golden.packets import OVERHEAD, TAGS, encapsulated, ethernet, ip, signed, tcp, udp
from tests.golden.too_big import too_big_error
from tests.golden.world import (
    FLOOD,
    MTU,
    PEER,
    ROUTES,
    SCANT_MTU,
    SCANT_MTU_PEER,
    SMALL_MTU,
    SMALL_MTU_PEER,
    VLAN_PEER,
    State,
)
from tests.model.data_path import Route

PATHS: Final = {
    State.OTHER: (ROUTES[PEER], MTU),
    State.OTHER_VLAN: (ROUTES[VLAN_PEER], MTU),
    State.SMALL_PATH: (ROUTES[SMALL_MTU_PEER], SMALL_MTU),
    State.SCANT_PATH: (ROUTES[SCANT_MTU_PEER], SCANT_MTU),
    State.ABSENT: (FLOOD, MTU),
    State.NO_TEMPLATE: (FLOOD, MTU),
}


@dataclass(frozen=True, slots=True)
class FragmentedRow:
    """One row, with the fragments that a loop sends in order, and the ICMP error without a loop."""

    description: str
    frame: bytes
    outputs: tuple[bytes, ...]
    icmp_error: bytes


def _outer(piece: bytes, first: bytes, route: Route) -> bytes:
    """Encapsulates a fragment. A later fragment has no ports, so it uses those of the first."""
    mark = 0x80 if route is FLOOD else 0
    kind = b"\x08\x00" if piece[0] >> 4 == 4 else b"\x86\xdd"
    whole = Ether(encapsulated(bytes(12) + kind + first, route, mark)[: -len(first)] + piece)
    outer = whole[IP]
    del outer.len, outer.chksum, outer.payload.len, outer.payload.chksum
    return bytes(whole)


def ipv4_row(name: str, frame: Any, state: State, tags: tuple[Any, ...] = ()) -> FragmentedRow:
    """Returns the row for an IPv4 packet that exceeds the path MTU to the owner in `state`."""
    route, mtu = PATHS[state]
    fits = mtu - OVERHEAD
    data = bytes(frame)
    packet = data[14 + 4 * len(tags) :]
    whole = IP(packet[: int.from_bytes(packet[2:4])])
    if whole.flags.DF:  # UDP is fragmented despite DF, with its checksum as the IP id.
        whole.flags, whole.id = 0, whole[UDP].chksum
    pieces = [bytes(piece) for piece in fragment(whole, fits - 4 * (packet[0] & 15))]
    outputs = tuple(_outer(piece, pieces[0], route) for piece in pieces)
    return FragmentedRow(name, data, outputs, too_big_error(4, data, fits, tags))


def ipv6_row(name: str, frame: Any, state: State, tags: tuple[Any, ...] = ()) -> FragmentedRow:
    """Like `ipv4_row`, for UDP over IPv6. The source port and checksum form the fragment id."""
    route, mtu = PATHS[state]
    fits, data = mtu - OVERHEAD, bytes(frame)
    whole = IPv6(data[14 + 4 * len(tags) :])
    datagram = whole[UDP]
    whole.remove_payload()
    del whole.nh, whole.plen
    number = datagram.sport << 16 | datagram.chksum
    named = whole / IPv6ExtHdrFragment(nh=17, id=number) / datagram
    pieces = [bytes(piece) for piece in fragment6(named, fits)]
    outputs = tuple(_outer(piece, pieces[0], route) for piece in pieces)
    return FragmentedRow(name, data, outputs, too_big_error(6, data, max(fits, 1280), tags))


def _payload(length: int) -> Raw:
    return Raw(bytes(at * 7 % 251 for at in range(length)))


@cache
def fragmented_rows() -> tuple[FragmentedRow, ...]:
    """Returns all rows of packets that a loop fragments."""
    return tuple(_fragmented_rows())


def _fragmented_rows() -> Iterator[FragmentedRow]:
    for state, (_, mtu) in PATHS.items():
        fits = mtu - OVERHEAD
        for more in (1, 7, 8, 9, 100):
            payload = _payload(fits - 60 + more)
            frame = ethernet() / ip(4, id=4660) / signed(state) / payload
            yield ipv4_row(f"{state.name}, flood or stray, {more} bytes too many", frame, state)
    for state in (State.OTHER, State.SMALL_PATH, State.SCANT_PATH, State.OTHER_VLAN):
        frame = ethernet() / ip(4, id=1) / udp(state) / _payload(1600)
        yield ipv4_row(f"UDP to {state.name}", frame, state)
        frame = ethernet() / ip(4, flags="DF", id=0) / udp(state) / _payload(1600)
        yield ipv4_row(f"UDP to {state.name}, with DF", frame, state)
        frame = ethernet() / ip(4, id=2, flags="MF") / udp(state) / _payload(1600)
        yield ipv4_row(f"UDP to {state.name}, a first fragment", frame, state)
        frame = ethernet() / ip(6, tos=0xBB, fl=77) / udp(state) / _payload(1600)
        yield ipv6_row(f"UDP over IPv6 to {state.name}", frame, state)
    for state in (State.OTHER, State.SMALL_PATH):
        for more in (1, 8, 9):
            payload = _payload(PATHS[state][1] - OVERHEAD - 48 + more)
            frame = ethernet() / ip(6) / udp(state) / payload
            yield ipv6_row(f"UDP over IPv6 to {state.name}, {more} bytes too many", frame, state)
    for kind, tags in TAGS.items():
        frame = ethernet(*tags) / ip(4, id=3, tos=0xBB) / signed(State.OTHER) / _payload(1600)
        yield ipv4_row(f"too big without DF, {kind}", frame, State.OTHER, tags)
        frame = ethernet(*tags) / ip(6) / udp(State.OTHER) / _payload(1600)
        yield ipv6_row(f"UDP over IPv6, {kind}", frame, State.OTHER, tags)
    padded = ethernet() / ip(4, id=4) / signed(State.SMALL_PATH) / _payload(1450)
    yield ipv4_row("without DF, padding", bytes(padded) + b"\xee" * 9, State.SMALL_PATH)
    router_alert = ip(4, id=5, options=b"\x94\x04\x00\x00")
    frame = ethernet() / router_alert / signed(State.OTHER) / _payload(1600)
    yield ipv4_row("without DF, an option that all fragments get", frame, State.OTHER)
    first = ethernet() / ip(4, id=7, flags="MF") / tcp(State.SMALL_PATH) / _payload(1452)
    yield ipv4_row("without DF, TCP in a first fragment", first, State.SMALL_PATH)
    reset = ethernet() / ip(4, id=8) / tcp(State.SMALL_PATH, "R") / _payload(1450)
    yield ipv4_row("without DF, a reset with data", reset, State.SMALL_PATH)
    syn = ethernet() / ip(4, id=6) / tcp(State.SMALL_PATH, "S") / _payload(1450)
    yield ipv4_row("without DF, a SYN with data", syn, State.SMALL_PATH)
