# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `Forwarder.run` sends the pieces and fragments of oversized packets on a veth."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final

import pytest

import pyxdp_gossip as xg
from tests.golden.cutting import cut_row, cut_rows
from tests.golden.fragmenting import fragmented_rows
from tests.golden.packets import encapsulated, ethernet, ip, tcp
from tests.golden.too_big import df, too_big_rows
from tests.golden.world import PEER, ROUTES, SMALL_MTU, State
from tests.kernel.xsk_link import FAR, NEAR, make_pair
from tests.model.formats import GUE_IPV4
from tests.unit.forward.golden_forwarding import golden_forwarder
from tests.waiting import WAIT_TIMEOUT_S, wait_for

FRAMES: Final = 512  # The frames of the forwarder's socket.
WHOLE: Final = bytes(ethernet() / ip(4) / tcp(State.OTHER))
FORWARDED: Final = encapsulated(WHOLE, ROUTES[PEER])

Exchange = Callable[[Sequence[bytes], int], list[bytes]]


@contextmanager
def forwarding(netns: Callable[[str], Any], mtu: int) -> Iterator[Exchange]:
    """Yields a function that has a burst forwarded, and returns so many of the frames sent."""
    pair, forwarder = make_pair(netns, 1), golden_forwarder()
    places = memoryview(array("Q", bytes(16 * 256)))
    pair.near.ip(f"link set {NEAR} mtu {mtu}")
    pair.far.ip(f"link set {FAR} mtu {mtu}")
    with (
        pair.near.run(lambda: xg.XskSockets.open(NEAR, frames=2048)) as near,
        pair.far.run(lambda: xg.XskSockets.open(FAR, frames=FRAMES)) as far,
    ):

        def handled() -> int:
            counted = forwarder.counters()
            return counted["fragmented"] + counted["stray_forwarded"] + counted["too_big_answered"]

        def exchange(frames: Sequence[bytes], count: int) -> list[bytes]:
            due = handled() + len(frames)

            def is_done() -> bool:
                assert forwarder.run(far, places, 0) == 0
                return handled() == due

            near.send(frames)
            wait_for(is_done, "the burst to be forwarded", poll_s=0)
            return [bytes(packet) for packet in islice(near.packets(WAIT_TIMEOUT_S), count)]

        yield exchange
        assert forwarder.counters()["fragments_lost"] == 0


def test_run_sends_pieces_and_fragments_in_order_with_whole_frames(netns: Any) -> None:
    rows = [(row.frame, row.outputs) for row in (*cut_rows(), *fragmented_rows())]
    rows += [(row.frame, (row.output,)) for row in too_big_rows() if "not cut" in row.description]
    with forwarding(netns, 1700) as exchange:
        for start in range(0, len(rows), 8):
            frames, expected = [], []
            for frame, outputs in rows[start : start + 8]:
                frames += [frame, WHOLE]
                expected += [*outputs, FORWARDED]
            assert exchange(frames, len(expected)) == expected


def test_run_cuts_more_segments_than_its_socket_has_frames(netns: Any) -> None:
    row, burst = cut_row(GUE_IPV4, "", df(4) / tcp(State.SMALL_PATH), SMALL_MTU), 32
    with forwarding(netns, SMALL_MTU) as exchange:
        for _ in range(4 * FRAMES // burst):
            assert exchange([row.frame] * burst, 2 * burst) == [*row.outputs] * burst


@pytest.mark.needs(linux="6.6")
def test_run_cuts_more_jumbo_segments_than_its_socket_has_frames(netns: Any) -> None:
    row, burst = cut_row(GUE_IPV4, "", df(6) / tcp(State.SMALL_PATH), 8001, 6), 8
    with forwarding(netns, 9000) as exchange:
        for _ in range(2 * FRAMES // burst):
            expected = [*row.outputs, FORWARDED] * burst
            assert exchange([row.frame, WHOLE] * burst, len(expected)) == expected
