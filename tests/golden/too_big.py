# SPDX-License-Identifier: BSD-2-Clause
"""Defines the golden packets that exceed the path MTU and cannot be sent in pieces.

Scapy builds their ICMP errors. Most are signed segments, because an ordinary one is cut.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from scapy.layers.inet import ICMP, IP
from scapy.layers.inet6 import (
    ICMPv6PacketTooBig,
    IPv6,
    IPv6ExtHdrDestOpt,
    IPv6ExtHdrFragment,
    IPv6ExtHdrHopByHop,
    PadN,
)
from scapy.layers.l2 import Ether
from scapy.packet import Raw

from tests.golden.packets import OVERHEAD, TAGS, Golden, colons, ethernet, ip, row, signed, tcp, udp
from tests.golden.world import (
    CLIENTS,
    MTU,
    OWN_MAC,
    ROUTER_MAC,
    SCANT_MTU,
    SMALL_MTU,
    TINY_MTU,
    VIPS,
    State,
)

QUOTE: Final = 128
# The most bytes that an ICMPv6 error quotes, so that it fits into 1280 (RFC 4443 section 2.4c).
QUOTE6: Final = 1232
ERROR4_BYTES: Final = 20 + 8 + QUOTE
BIG: Final = Raw(bytes(range(256)) * 6)  # With its headers, this payload is too big for any path.


def too_big_error(family: int, frame: bytes, mtu: int, tags: tuple[Any, ...] = ()) -> bytes:
    """Returns the expected ICMP error for a client's frame, whose IP header follows `tags`."""
    layers = Ether(dst=colons(ROUTER_MAC), src=colons(OWN_MAC))
    for tag in tags:
        layers = layers / tag
    l3 = 14 + 4 * len(tags)
    quote = Raw(frame[l3 : l3 + (QUOTE if family == 4 else QUOTE6)])
    source, destination = str(VIPS[family]), str(CLIENTS[family])
    if family == 4:
        header = IP(src=source, dst=destination, tos=0xC0, id=0, flags="DF", ttl=64)
        return bytes(layers / header / ICMP(type=3, code=4, nexthopmtu=mtu) / quote)
    header = IPv6(src=source, dst=destination, hlim=64)
    return bytes(layers / header / ICMPv6PacketTooBig(mtu=mtu) / quote)


def _error_row(name: str, family: int, frame: Any, mtu: int, tags: tuple[Any, ...] = ()) -> Golden:
    output = too_big_error(family, bytes(frame), mtu, tags)
    return row(name, frame, "too_big_answered", output=output)


def df(family: int, **fields: Any) -> Any:
    """Returns the client's IP header. In IPv4 it has the DF bit set."""
    return ip(family, flags="DF", **fields) if family == 4 else ip(family, **fields)


def _padded(layers: Any, length: int) -> Any:
    """Appends a payload to an untagged frame, so that its IP packet has `length` bytes."""
    return layers / Raw(bytes(length - (len(bytes(layers)) - 14)))


def icmp_error_rows() -> Iterator[Golden]:
    """Yields packets that cause an ICMP error: one byte too big, tagged, or with IP options."""
    for family in (4, 6):
        name = f"IPv{family}"
        for state, mtu in ((State.SMALL_PATH, SMALL_MTU), (State.OTHER, MTU)):
            smallest = _padded(ethernet() / df(family) / signed(state), mtu - OVERHEAD + 1)
            yield _error_row(
                f"{name}, MTU {mtu}, a byte too big, told", family, smallest, mtu - OVERHEAD
            )
        fits = MTU - OVERHEAD
        for kind, tags in TAGS.items():
            frame = ethernet(*tags) / df(family) / signed(State.OTHER) / BIG
            yield _error_row(f"{name}, {kind}, too big", family, frame, fits, tags)
        for state in (State.OTHER_VLAN, State.OTHER_LINGERING):
            frame = ethernet() / df(family, tos=0xFF) / signed(state) / BIG
            yield _error_row(f"{name}, {state.name}, too big", family, frame, fits)
        frame = ethernet() / df(family) / tcp(State.OTHER, "S") / BIG
        yield _error_row(f"{name}, a SYN with data, too big", family, frame, fits)
        for state in (State.ABSENT, State.OWN, State.NO_TEMPLATE):
            frame = ethernet() / df(family) / signed(state) / BIG
            yield _error_row(f"{name}, {state.name}, a flood too big, told", family, frame, fits)
    fits = SMALL_MTU - OVERHEAD
    for name, options in (("router alert", b"\x94\x04\x00\x00"), ("40 bytes", b"\x01" * 40)):
        frame = ethernet() / df(4, options=options) / signed(State.SMALL_PATH) / BIG
        yield _error_row(f"IPv4 options: {name}, too big", 4, frame, fits)
    for name, header in (
        ("hop-by-hop", ip(6) / IPv6ExtHdrHopByHop()),
        ("a first fragment", ip(6) / IPv6ExtHdrFragment(offset=0, m=1, id=7)),
        ("80 bytes", ip(6) / destination_options(80)),
    ):
        # UDP also causes the error, because a loop does not fragment it after extension headers.
        for transport in (signed, udp):
            frame = ethernet() / header / transport(State.SMALL_PATH) / BIG
            kind = transport.__name__
            yield _error_row(f"IPv6 extensions: {name}, {kind}, too big", 6, frame, fits)


def destination_options(length: int) -> Any:
    pad = length - 4
    return IPv6ExtHdrDestOpt(options=[PadN(otype=1, optlen=pad, optdata=bytes(pad))])


def uncut_rows() -> Iterator[Golden]:
    """Yields each kind of TCP segment that is not cut, apart from those of `icmp_error_rows`."""
    state, fits = State.SMALL_PATH, SMALL_MTU - OVERHEAD
    nops = [("NOP", None)]
    headers = {
        "TCP-AO": tcp(state, options=[(29, bytes(14))]),
        "TCP-MD5 behind other options": tcp(
            state, options=[*nops, ("Timestamp", (1, 2)), (254, b"x"), (19, bytes(16))]
        ),
        "TCP-AO as the last option": tcp(state, options=[*nops * 36, (29, bytes(2))]),
        "the flags SA": tcp(state, "SA"),
        "a reset": tcp(state, "R"),
        "a reset with ACK": tcp(state, "RA"),
        "a data offset of 4": tcp(state, dataofs=4),
    }
    for family in (4, 6):
        for name, header in headers.items():
            frame = ethernet() / df(family) / header / BIG
            yield _error_row(f"IPv{family}, not cut: {name}", family, frame, fits)
    frame = ethernet() / ip(6) / IPv6ExtHdrFragment(m=1, id=7) / tcp(state) / BIG
    yield _error_row("IPv6, not cut: a first fragment", 6, frame, fits)
    frame = ethernet() / ip(4, flags="DF+MF") / tcp(state) / BIG
    yield _error_row("IPv4, not cut: a first fragment", 4, frame, fits)
    frame = ethernet() / ip(6) / destination_options(64) / tcp(state, options=nops * 8) / BIG
    yield _error_row("IPv6, not cut: headers of 132 bytes", 6, frame, fits)
    # Headers of 100 bytes leave room for 6 bytes in each piece.
    long = df(4, options=b"\x01" * 20) / tcp(State.TINY_PATH, options=nops * 40)
    frame = ethernet() / long / Raw(bytes(64 * 6 + 1))
    yield _error_row("IPv4, not cut: 65 pieces", 4, frame, TINY_MTU - OVERHEAD)
    long = df(4, options=b"\x01" * 28) / tcp(State.TINY_PATH, options=nops * 40)
    frame = ethernet() / long / Raw(bytes(60))
    yield _error_row("IPv4, not cut: no room for a payload", 4, frame, TINY_MTU - OVERHEAD)


def minimum_size_rows() -> Iterator[Golden]:
    """Yields rows for paths below the minimum MTU, and for packets shorter than the ICMP error."""
    stray = ethernet() / df(4) / signed(State.TINY_PATH)
    yield _error_row(
        "IPv4, as long as the answer", 4, _padded(stray, ERROR4_BYTES), TINY_MTU - OVERHEAD
    )
    tagged = TAGS["802.1Q twice"]
    frame = ethernet(*tagged) / df(4) / signed(State.TINY_PATH) / Raw(bytes(200))
    yield _error_row("IPv4, short, with tags", 4, frame, TINY_MTU - OVERHEAD, tagged)
    yield row("IPv4, shorter than the answer", _padded(stray, ERROR4_BYTES - 1), "too_big")
    fits = SCANT_MTU - OVERHEAD
    frame = _padded(ethernet() / df(4) / signed(State.SCANT_PATH), fits + 1)
    yield _error_row("IPv4, less than IPv6's least MTU", 4, frame, fits)
    stray = ethernet() / df(6) / signed(State.SCANT_PATH)
    yield _error_row("IPv6, told its least MTU", 6, _padded(stray, 1281), 1280)
    yield row("IPv6, no larger than its least MTU", _padded(stray, 1280), "too_big")


def silent_rows() -> Iterator[Golden]:
    """Yields oversized packets that are dropped without an ICMP error."""
    big = signed(State.OTHER) / BIG
    for family in (4, 6):
        for name, mac in (("all", "ff:ff:ff:ff:ff:ff"), ("many", "01:00:5e:00:00:01")):
            frame = Ether(dst=mac, src=colons(ROUTER_MAC)) / df(family) / big
            yield row(f"IPv{family}, a frame to {name}", frame, "too_big")
    for source in ("0.0.0.1", "127.0.0.1", "224.0.0.1", "255.255.255.255"):
        frame = ethernet() / IP(src=source, dst=str(VIPS[4]), flags="DF") / big
        yield row(f"a flood from {source}", frame, "too_big")
    for source in ("::", "::1", "ff02::1"):
        frame = ethernet() / IPv6(src=source, dst=str(VIPS[6])) / big
        yield row(f"a flood from {source}", frame, "too_big")
    frame = ethernet() / ip(6) / destination_options(88) / big
    yield row("IPv6, the ports lie behind the quote", frame, "too_big")


@cache
def too_big_rows() -> tuple[Golden, ...]:
    """Returns all rows of packets without a tunnel header that exceed the path MTU."""
    return (*icmp_error_rows(), *uncut_rows(), *minimum_size_rows(), *silent_rows())
