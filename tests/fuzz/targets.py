# SPDX-License-Identifier: BSD-2-Clause
"""Lists the fuzz targets with their source files and seed inputs, and builds them."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from pathlib import Path

from scapy.layers.inet import ICMP, IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6DestUnreach, IPv6

from tests import c_programs
from tests.c_programs import CODEC, FORWARD
from tests.golden.packets import plain_rows
from tests.golden.quic import quic_rows
from tests.golden.tunnel import PATH, PROBE, QUERY

GUE_OFFSET = 42  # The GUE header follows the Ethernet, IPv4 and UDP headers.
HERE = Path(__file__).parent
FOUND = HERE / "found"
TARGETS = {
    "packet": FORWARD,
    "icmp_quote": FORWARD,
    "tunnel": (*FORWARD, "forward/explain.c"),
    "plain_frames": (*FORWARD, "forward/explain.c"),
    "quic_id": (),
    "records": CODEC,
}


def build(name: str) -> Path:
    """Builds a target with libFuzzer (which needs clang), AddressSanitizer and UBSan."""
    flags = (*c_programs.FUZZED, "-fsanitize=fuzzer-no-link")
    main = HERE / f"{name}.c"
    return c_programs.program(main, TARGETS[name], "clang", flags, "-fsanitize=fuzzer")


def build_replay(name: str) -> Path:
    """Builds a target that only replays files, from object files shared with other tests."""
    sources = (str(HERE / "replay.c"), *TARGETS[name])
    return c_programs.program(HERE / f"{name}.c", sources, "gcc", c_programs.SANITIZED)


def to_services(payload: bytes = b"") -> Iterator[bytes]:
    """Yields IP packets addressed to the services of tests/c/forward_world.h."""
    for client, error in (
        (IP(src="10.0.0.0", dst="198.51.100.1", tos=2), ICMP(type=3)),
        (IPv6(src="fd00::", dst="2001:db8::1", tc=2), ICMPv6DestUnreach()),
    ):
        quoted = type(client)(src=client.dst, dst=client.src) / TCP(sport=80, dport=1)
        for inner in (
            TCP(sport=1, dport=80, flags="S"),
            TCP(sport=1, dport=80, flags="A"),
            UDP(sport=1, dport=80),
            error / quoted,
        ):
            yield bytes(client / inner / payload)


def tunnel_seeds() -> Iterator[bytes]:
    """Yields the seeds for tunnel.c: seven bytes of options, then the packet to encapsulate."""
    packets = list(to_services())
    for family, form in product((0, 1), range(4)):
        for packet, to_group, mark in product(packets, (0, 4), (0, 1, 2, 0x10, 0x80)):
            yield bytes([family | 2, form | to_group, mark, 6, 0, 0, 0]) + packet
        # `number` is first the offset of a byte to clear, then a count of bytes to cut off.
        for number in range(100):
            yield bytes([family | 2, form, 0, 0, number, 0, 0]) + packets[1]
            yield bytes([family | 2, form, 0, 0, 0, 0, number]) + packets[1]
    for control, packet in product((PROBE, QUERY, PATH), packets):
        proto = 4 if packet[0] == 0x45 else 41
        yield bytes([0, control << 3, proto, 0, 0, 0, 0, *bytes(8)]) + packet
    yield bytes([0, 1 | PROBE << 3, 0, 0, GUE_OFFSET, 0, 0, *bytes(8)])  # Too short for Geneve.
    too_big = IP(src="10.0.0.0", dst="198.51.100.1") / TCP(sport=1, dport=80) / bytes(1600)
    yield bytes([2, 0, 0, 0, 0, 0, 0]) + bytes(too_big)


def seeds(name: str) -> Iterator[bytes]:
    """Yields a target's seed inputs: golden packets, preceded by the target's option bytes."""
    if name == "packet":
        yield from (b"\x80" + row.frame for row in (*plain_rows(), *quic_rows()))
        for packet in to_services(bytes(1600)):  # These are cut or fragmented.
            ether_type = b"\x08\x00" if packet[0] == 0x45 else b"\x86\xdd"
            yield b"\x80" + bytes(12) + ether_type + packet
    elif name == "plain_frames":
        for packet, choice in product(to_services(bytes(24)), range(32)):
            ether_type = b"\x08\x00" if packet[0] == 0x45 else b"\x86\xdd"
            yield bytes([choice] * 12) + b"\x80" + bytes(12) + ether_type + packet
    elif name == "tunnel":
        yield from tunnel_seeds()
    elif name == "icmp_quote":
        ports = b"\0\x50\0\x02" + bytes(16)  # From port 80 to a client whose owner is host 2.
        yield b"\x02\x03\x03" + bytes(6) + b"\x45" + bytes(8) + b"\x06" + bytes(10) + ports
        yield b"\x03\x01\x03" + bytes(6) + b"\x60" + bytes(5) + b"\x06" + bytes(33) + ports
    elif name == "quic_id":
        yield from (b"\x26\x00" + row.frame[42:] for row in quic_rows())
    else:
        yield from (bytes([kind]) + bytes(range(size)) for kind in range(1, 7) for size in (8, 20))
