# SPDX-License-Identifier: BSD-2-Clause
"""Tests that RSS (Microsoft's Toeplitz hash) spreads the tunnel's flows over the RX queues."""

from __future__ import annotations

import struct
from collections import Counter
from functools import reduce
from ipaddress import ip_address
from operator import getitem, xor
from typing import Final

import pytest

from tests.golden.formats import FLAVOURS, Flavour
from tests.golden.world import PEER, ROUTES
from tests.many_flows import BUCKETS, KINDS, chi_square, flow_frames
from tests.model.parser import NoTransportError, parse
from tests.unit.forward.tunnel_formats import built, name_of

pytestmark = pytest.mark.slow

# The key and vectors of the "RSS hash verification suite" in Microsoft's NDIS documentation.
KEY: Final = bytes.fromhex(
    "6d5a56da255b0ec24167253d43a38fb0d0ca2bcbae7b30b477cb2da38030f20c6a42b73bbeac01fa"
)
# (source, source port, destination, destination port, hash with ports, hash without ports)
VECTORS: Final = (
    ("66.9.149.187", 2794, "161.142.100.80", 1766, 0x51CCC178, 0x323E8FC2),
    ("199.92.111.2", 14230, "65.69.140.83", 4739, 0xC626B0EA, 0xD718262A),
    ("24.19.198.95", 12898, "12.22.207.184", 38024, 0x5C2B394A, 0xD2D0A5DE),
    ("38.27.205.30", 48228, "209.142.163.6", 2217, 0xAFC7327F, 0x82989176),
    ("153.39.163.191", 44251, "202.188.127.2", 1303, 0x10E828A2, 0x5D1809C5),
    ("3ffe:2501:200:1fff::7", 2794, "3ffe:2501:200:3::1", 1766, 0x40207D3D, 0x2CC18CD5),
    ("3ffe:501:8::260:97ff:fe40:efab", 14230, "ff02::1", 4739, 0xDDE51BBF, 0x0F0C461C),
    ("3ffe:1900:4545:3:200:f8ff:fe21:67cf", 44251, "fe80::200:f8ff:fe21:67cf", 38024,
     0x02D1FEEF, 0x4B61E985),
)  # fmt: skip

# By chance, one of the 40 cases here exceeds this value once in a thousand runs.
CHI_SQUARE_MAX: Final = 119.0
WITH_PORTS = [flavour for flavour in FLAVOURS if flavour.name != "ipip"]


LONGEST: Final = 36  # the longest hash input: two IPv6 addresses and two ports


def _window(bit: int) -> int:
    """Returns the 32 bits of the key that start at `bit`."""
    return int.from_bytes(KEY) >> (len(KEY) * 8 - 32 - bit) & 0xFFFFFFFF


def _hash_of(at: int, byte: int) -> int:
    return reduce(xor, (_window(8 * at + bit) for bit in range(8) if byte & 0x80 >> bit), 0)


BY_BYTE: Final = [[_hash_of(at, byte) for byte in range(256)] for at in range(LONGEST)]


def toeplitz(data: bytes) -> int:
    """Returns the Toeplitz hash: each set bit XORs in the 32 key bits that start at its offset."""
    return reduce(xor, map(getitem, BY_BYTE, data), 0)


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector[0])
def test_toeplitz_hash_matches_the_verification_suite(
    vector: tuple[str, int, str, int, int, int],
) -> None:
    source, port, destination, other_port, with_ports, without = vector
    addresses = ip_address(source).packed + ip_address(destination).packed
    assert toeplitz(addresses) == without
    assert toeplitz(addresses + struct.pack("!HH", port, other_port)) == with_ports


def outer_hash(frame: bytes, *, ports: bool) -> int:
    """Returns the RSS hash of a frame's outer addresses and, if `ports` is set, its ports."""
    try:
        packet = parse(frame)
    except NoTransportError as error:
        packet = error.packet
    source, destination = packet.source, packet.destination
    if packet.family == 4:
        source, destination = source[-4:], destination[-4:]
    return toeplitz(source + destination + (frame[packet.l4 : packet.l4 + 4] if ports else b""))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("flavour", WITH_PORTS, ids=name_of)
def test_rss_spreads_the_tunnel_packets_of_many_flows(flavour: Flavour, kind: str) -> None:
    template = built(flavour, ROUTES[PEER])
    buckets: Counter[int] = Counter()
    for frame in flow_frames(kind):
        buckets[outer_hash(template.apply(frame), ports=True) % BUCKETS] += 1
    assert chi_square(buckets) < CHI_SQUARE_MAX


@pytest.mark.parametrize(
    "flavour", [flavour for flavour in FLAVOURS if flavour.name == "ipip"], ids=name_of
)
def test_rss_cannot_spread_ip_in_ip_flows(flavour: Flavour) -> None:
    template = built(flavour, ROUTES[PEER])
    frames = list(flow_frames("ports, IPv4"))[:100]
    hashes = {outer_hash(template.apply(frame), ports=False) for frame in frames}
    assert len(hashes) == 1
