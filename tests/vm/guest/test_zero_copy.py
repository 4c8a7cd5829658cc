# SPDX-License-Identifier: BSD-2-Clause
"""Tests that AF_XDP binds in zero-copy mode on a real driver, and that all modes keep the bytes."""

from __future__ import annotations

import pytest

from tests.kernel.xsk_link import FAR, NEAR, End, Pair, end, payload, receive, send

FRAMES = 2000
BURST = 64


def upper(side: End) -> list[int]:
    """Returns the addresses of the UMEM frames that `end` did not put into the fill ring."""
    return [n * side.umem.frame_size for n in range(side.umem.frames // 2, side.umem.frames)]


@pytest.mark.parametrize("mode", ["zero-copy", "auto"])
def test_kernel_reports_that_the_socket_is_zero_copy(pair: Pair, mode: str) -> None:
    with end(pair.near, NEAR, mode=mode) as near:
        # The mode comes from XDP_OPTIONS. Without zero-copy, a forced bind would have failed.
        assert near.socket.mode == "zero-copy"
        assert near.program.mode == "native"


@pytest.mark.parametrize("mode", [pytest.param("zero-copy", marks=pytest.mark.core), "copy", "skb"])
def test_frames_go_round_through_all_four_rings_in_order(pair: Pair, mode: str) -> None:
    with end(pair.near, NEAR, mode=mode) as near, end(pair.far, FAR, mode=mode) as far:
        assert (near.socket.mode, far.socket.mode) == (mode, mode)
        for first in range(0, FRAMES, BURST):
            frames = [payload(n, 60 + n % 1400) for n in range(first, first + BURST)]
            send(near.socket, near.umem, frames, upper(near)[:BURST])
            assert receive(far.socket, far.umem, BURST) == frames
        for side in (near, far):
            counted = side.socket.statistics()
            assert (counted.rx_dropped, counted.rx_ring_full) == (0, 0)
            assert (counted.rx_invalid_descs, counted.tx_invalid_descs) == (0, 0)
