# SPDX-License-Identifier: BSD-2-Clause
"""Builds strays that need several buffers. It uses scapy, which the guests lack."""

from __future__ import annotations

from scapy.packet import Raw

from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import State

SIZES = (2000, 3300, 3450, 3700, 3840, 3850, 7600, 7680, 8840)
"""Payload sizes around the capacity of one buffer and of two, with and without a loop."""


def long_stray(family: int, size: int, transport=tcp) -> bytes:
    payload = bytes(number % 251 for number in range(size))
    return bytes(ethernet() / ip(family) / transport(State.OTHER) / Raw(payload))
