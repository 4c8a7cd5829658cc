# SPDX-License-Identifier: BSD-2-Clause
"""Defines the golden TCP segments that are cut because they exceed the path MTU.

Scapy builds each piece as a segment of its own, with new lengths and checksums. The segments that
are not cut are in too_big.py and fragmenting.py.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6ExtHdrFragment, IPv6ExtHdrHopByHop, IPv6ExtHdrRouting
from scapy.packet import Raw

from tests.golden.formats import encapsulated
from tests.golden.fragmenting import PATHS
from tests.golden.packets import TAGS, ethernet, ip, patched, tcp
from tests.golden.too_big import destination_options, df
from tests.golden.world import MTU, ROUTES, SMALL_MTU, TINY_MTU, TINY_MTU_PEER, State
from tests.model.formats import GUE_IPV4, Flavour
from tests.model.parser import parse

DATA: Final = random.Random(160).randbytes(65_000)
ALL_PATHS: Final = PATHS | {State.TINY_PATH: (ROUTES[TINY_MTU_PEER], TINY_MTU)}
NOP: Final = ("NOP", None)
IP_CHECKSUM, TCP_CHECKSUM = 10, 16  # The offsets of the fields in their headers.


@dataclass(frozen=True, slots=True)
class CutRow:
    """An oversized segment, with its verdict and the frames that are sent for it, in order."""

    description: str
    frame: bytes
    outputs: tuple[bytes, ...]
    ending: str = "fragmented"


def pieces_of(headers: Any, payload: bytes, count: int) -> list[bytes]:
    """Returns the untagged frames of `count` pieces. `headers` are the IP and TCP layers."""
    size = 2 * -(-len(payload) // (2 * count))
    found = []
    for number in range(count):
        piece, at = headers.copy(), number * size
        segment = piece[TCP]
        segment.seq = (segment.seq + at) % 2**32
        if number + 1 < count:
            segment.flags = int(segment.flags) & ~0x09  # FIN and PSH
        if number and segment.flags.U:
            segment.urgptr = max(segment.urgptr - at, 0)
            segment.flags = int(segment.flags) & ~(0 if segment.urgptr else 0x20)
        if IP in piece:
            piece.id = (piece.id * count + number) % 2**16
        found.append(bytes(ethernet() / piece / Raw(payload[at : at + size])))
    return found


def _sent(flavour: Flavour, headers: Any, pieces: list[bytes]) -> tuple[bytes, ...]:
    route, _ = ALL_PATHS[State(headers[TCP].sport - State.ABSENT.client_port)]
    return tuple(encapsulated(flavour, piece, route) for piece in pieces)


def cut_row(flavour: Flavour, name: str, headers: Any, length: int, count: int = 2,
            tags: tuple[Any, ...] = (), padding: bytes = b"") -> CutRow:  # fmt: skip
    """Returns the row of a segment whose IP packet has `length` bytes."""
    payload = DATA[: length - len(headers)]
    frame = bytes(ethernet(*tags) / headers / Raw(payload)) + padding
    return CutRow(name, frame, _sent(flavour, headers, pieces_of(headers, payload, count)))


def _numbered(state: State, seq: int) -> Any:
    header = tcp(state)
    header.seq = seq
    return header


def _size_rows(flavour: Flavour, family: int) -> Iterator[CutRow]:
    for state, (_, mtu) in PATHS.items():
        for more in (1, 2, 3, 44):
            name, length = f"{state.name}, {more} bytes too many", mtu - flavour.overhead + more
            yield cut_row(flavour, name, df(family) / tcp(state), length)
    headers = df(family) / tcp(State.TINY_PATH, "FPA")
    room = TINY_MTU - flavour.overhead - len(headers)
    for payload, count in (
        (room + 1, 2),
        (2 * room, 2),
        (2 * room + 1, 3),
        (7 * room - 1, 7),
        (7 * room, 7),
    ):
        name = f"{payload} bytes in {count} pieces"
        yield cut_row(flavour, name, headers, len(headers) + payload, count)


def _tcp_rows(flavour: Flavour, family: int) -> Iterator[CutRow]:
    state = State.SMALL_PATH
    middle = (SMALL_MTU - len(ip(family) / TCP())) // 2  # The second piece begins here.
    headers = {flags: tcp(state, flags) for flags in ("PA", "FA", "CA", "FPECA", "NA")}
    for pointer in (0, 1, middle - 1, middle, middle + 1, 2 * middle, 0xFFFF):
        headers[f"urgent pointer {pointer}"] = tcp(state, "UA", urgptr=pointer)
    for seq in (0xFFFF, 2**32 - middle - 1, 2**32 - middle, 2**32 - 1):
        headers[f"sequence number {seq:#x}"] = _numbered(state, seq)
    headers |= {
        "an urgent pointer without URG": tcp(state, urgptr=5),
        "timestamps": tcp(state, options=[NOP, NOP, ("Timestamp", (1, 2))]),
        "SACK": tcp(state, options=[NOP, NOP, ("SAck", (1, 2, 3, 4, 5, 6, 7, 8))]),
        "40 bytes of options": tcp(state, options=[NOP] * 40),
        "a signature's kind inside an option": tcp(state, options=[(254, b"\x13\x12\x1d\x04")]),
    }
    # The owner's stack stops reading the options at these, in each piece as in the segment.
    for name, options in (
        ("a signature's kind after the last option", b"\x00\x00\x13\x02"),
        ("an option of length 0", b"\xfe\x00\x13\x02"),
        ("an option that exceeds the header", b"\x01\xfe\x09\x00"),
    ):
        headers[name] = tcp(state, dataofs=6) / Raw(options)
    for name, header in headers.items():
        yield cut_row(flavour, name, df(family) / header, SMALL_MTU)


def _frame_rows(flavour: Flavour, family: int) -> Iterator[CutRow]:
    for name, tags in TAGS.items():
        for state in (State.OTHER, State.OTHER_VLAN):
            headers = df(family, tos=0xBB) / tcp(state)
            yield cut_row(flavour, f"{name}, {state.name}", headers, MTU - 1, tags=tags)
    yield cut_row(flavour, "padding", df(family) / tcp(State.OTHER), MTU - 1, padding=b"\xee" * 9)


def _ipv4_rows(flavour: Flavour) -> Iterator[CutRow]:
    for name, header in (
        ("without DF", ip(4, id=4660)),
        ("id 0", df(4, id=0)),
        ("an id that wraps", df(4, id=0xFFFF)),
        ("router alert", df(4, options=b"\x94\x04\x00\x00")),
        ("an option that fragments omit", ip(4, options=b"\x07\x07\x04\x00\x00\x00\x00\x01")),
    ):
        yield cut_row(flavour, name, header / tcp(State.OTHER), MTU)
    longest = df(4, options=b"\x01" * 40) / tcp(State.OTHER, options=[NOP] * 40)
    yield cut_row(flavour, "headers of 120 bytes", longest, MTU)
    yield cut_row(flavour, "without DF, a flood", ip(4) / tcp(State.ABSENT), MTU)
    # Options fill most of each piece, so that the segment still fits the tests' links.
    fits = TINY_MTU - flavour.overhead
    options = min((fits - 44) // 4 * 4, 80)
    headers = df(4, options=b"\x01" * max(options - 40, 0))
    headers /= tcp(State.TINY_PATH, "UA", urgptr=99, options=[NOP] * min(options, 40))
    yield cut_row(flavour, "64 pieces", headers, len(headers) + 64 * (fits - len(headers)), 64)


def _ipv6_rows(flavour: Flavour) -> Iterator[CutRow]:
    stray = tcp(State.OTHER)
    yield cut_row(flavour, "a flow label", ip(6, fl=0xABCDE) / stray, MTU)
    for name, headers in (
        ("hop-by-hop", IPv6ExtHdrHopByHop() / stray),
        ("routing", IPv6ExtHdrRouting(addresses=["2001:db8::1"], segleft=0) / stray),
        ("an atomic fragment", IPv6ExtHdrFragment(id=7) / stray),
        ("headers of 128 bytes", destination_options(64) / tcp(State.OTHER, options=[NOP] * 4)),
    ):
        yield cut_row(flavour, name, ip(6) / headers, MTU)


def _add_to_field(frame: bytes, at: int, amount: int) -> bytes:
    return patched(frame, at, ((int.from_bytes(frame[at : at + 2]) + amount) % 0xFFFF).to_bytes(2))


def _damaged_rows(flavour: Flavour, family: int) -> Iterator[CutRow]:
    """Yields segments that changed after their checksums were computed, in a 16-bit word."""
    headers, payload = df(family) / tcp(State.SMALL_PATH, window=0x1000), b"\x10\x00" * 730
    intact = bytes(ethernet() / headers / Raw(payload))
    tcp_field = parse(intact).l4 + TCP_CHECKSUM
    cases = [
        ("the first piece's payload", headers, b"\x10\x05" + payload[2:], tcp_field),
        ("the last piece's payload", headers, payload[:-2] + b"\x10\x05", tcp_field),
        ("the TCP header", df(family) / tcp(State.SMALL_PATH, window=0x1005), payload, tcp_field),
    ]
    if family == 4:
        changed = df(4, ttl=headers.ttl + 1) / headers[TCP]
        cases.append(("the IP header", changed, payload, 14 + IP_CHECKSUM))
    for name, changed, data, at in cases:
        right = bytes(ethernet() / changed / Raw(data))
        error = int.from_bytes(intact[at : at + 2]) - int.from_bytes(right[at : at + 2])
        pieces = pieces_of(changed, data, 2)
        # The outer checksum is that of an intact piece, so it is wrong too.
        outputs = tuple(
            sent[: 14 - len(piece)] + _add_to_field(piece, at, error)[14:]
            for piece, sent in zip(pieces, _sent(flavour, changed, pieces), strict=True)
        )
        yield CutRow(f"damage in {name}", _add_to_field(right, at, error), outputs)


@cache
def cut_rows(flavour: Flavour = GUE_IPV4) -> tuple[CutRow, ...]:
    """Returns all rows for one tunnel format. Their descriptions begin with the inner family."""
    return tuple(
        CutRow(f"IPv{family}, {row.description}", row.frame, row.outputs, row.ending)
        for family in (4, 6)
        for row in (
            *_size_rows(flavour, family),
            *_tcp_rows(flavour, family),
            *_frame_rows(flavour, family),
            *(_ipv4_rows if family == 4 else _ipv6_rows)(flavour),
            *_damaged_rows(flavour, family),
        )
    )
