# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the kernel gets all pages back when a multi-buffer frame becomes an ICMP error."""

from __future__ import annotations

import pytest

from tests.golden.world import State
from tests.kernel.jumbo_link import jumbo_link
from tests.vm.guest.host_link import first

FRAMES = 200
SIZE = 8000  # The length of the IP packet.
ICMP = 1


@pytest.mark.parametrize("mode", ["native", "skb"])
def test_oversized_multi_buffer_frames_get_icmp_without_kernel_messages(mode: str) -> None:
    frame = bytearray(first("stray_forwarded").frame.ljust(14 + SIZE, b"\0"))
    assert frame[12:15] == b"\x08\0\x45"  # The frame is IPv4 without options.
    frame[16:18] = SIZE.to_bytes(2)
    frame[20] = 0x40  # Set the DF flag.
    frame[46] = 0x60
    frame[54:58] = b"\x13\x04\0\0"  # A segment with the option for a signature is not cut.
    frame[34:36] = State.SMALL_PATH.client_port.to_bytes(2)
    with jumbo_link(mode) as link:
        for _ in range(FRAMES):
            link.far.send(frame)
            link.receive(ICMP)
        assert link.count("too_big_answered") == FRAMES
