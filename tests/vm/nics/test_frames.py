# SPDX-License-Identifier: BSD-2-Clause
"""Tests that AF_XDP receives frames of every length intact on real NIC drivers, in every mode."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.kernel.dataplane_fixture import DEVICE, OUTSIDE
from tests.kernel.wire import wire
from tests.kernel.xsk_link import ETHERTYPE, End, end, payload, receive, until
from tests.vm.guest.host_link import Ends, is_up

LENGTHS = (60, 1023, 1024, 1025, 1300, 1500, 1514, 1600)


def received(near: End, count: int) -> list[bytes]:
    """Receives `count` of the test's own frames, and skips any that a kernel sent."""
    found: list[bytes] = []
    while len(found) < count:
        found += [
            frame for frame in receive(near.socket, near.umem, 1) if frame[12:14] == ETHERTYPE
        ]
    return found


@pytest.mark.parametrize(
    ("model", "asked", "frame_size", "picked"),
    [
        # In zero-copy mode, igb would truncate frames of more than 1024 bytes.
        ("igb", "auto", 2048, "copy"),
        ("igb", "auto", 4096, "zero-copy"),
        ("igb", "skb", 2048, "skb"),
        ("vmxnet3", "auto", 2048, "copy"),
        ("e1000e", "skb", 2048, "skb"),
    ],
)
def test_frames_of_every_length_arrive_intact(
    link_of: Callable[[str], Ends], model: str, asked: str, frame_size: int, picked: str
) -> None:
    inside, outside = link_of(model)
    frames = [payload(number, length) for number, length in enumerate(LENGTHS)]
    with (
        end(inside, DEVICE, mode=asked, frame_size=frame_size) as near,
        wire(outside, OUTSIDE) as far,
    ):
        assert near.socket.mode == picked
        until(lambda: is_up(inside, DEVICE))
        far.send(*frames)
        got = received(near, len(frames))
        assert [len(frame) for frame in got] == list(LENGTHS)
        assert got == frames
