# SPDX-License-Identifier: BSD-2-Clause
"""Tests merged packets on Linux 6.1, where generic XDP gets them in one buffer of up to 64 KiB."""

from __future__ import annotations

import random
import struct

from tests.golden.world import CLIENTS, OWN_MAC, PORT, ROUTER_MAC, VIPS, State, golden_world
from tests.kernel.merging_device import merging_device
from tests.model.formats import GUE_IPV4, checksum

MSS = 1400
DATA = random.Random(61).randbytes(65_000)


def packet(data: bytes, offset: int = 0) -> bytes:
    """Returns a client's IPv4 packet with valid checksums, whose data starts at `offset`."""
    addresses = CLIENTS[4].packed + VIPS[4].packed
    ip = struct.pack("!BxHHHBB", 0x45, 40 + len(data), offset // MSS, 0x4000, 64, 6)
    tcp = struct.pack("!HHIIBBH", State.OTHER.client_port, PORT, offset, 7, 0x50, 0x10, 512)
    tcp_sum = checksum(addresses + struct.pack("!HH", 6, 20 + len(data)) + tcp + data)
    ip += checksum(ip + addresses).to_bytes(2) + addresses
    return ip + tcp + tcp_sum.to_bytes(2) + bytes(2) + data


def test_merged_stray_of_64_kib_is_segmented() -> None:
    with merging_device(golden_world()) as tap:
        sent = tap.send_merged(OWN_MAC + ROUTER_MAC + b"\x08\x00" + packet(DATA), MSS)
    expected = [packet(DATA[at : at + MSS], at) for at in range(0, len(DATA), MSS)]
    assert [frame[14 + GUE_IPV4.overhead :] for frame in sent] == expected
