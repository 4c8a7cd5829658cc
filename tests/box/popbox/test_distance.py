# SPDX-License-Identifier: BSD-2-Clause
"""Tests the path to a distant client."""

import random
import struct
import time
from contextlib import closing

import pytest

from pyxdp_gossip.popbox import BoxError
from pyxdp_gossip.popbox.distance import DelayLine, Distance, Losses, repaired_losses
from tests.box.traffic import Connection


@pytest.mark.needs
def test_line_delays_by_half_the_rtt_with_jitter_and_loss_but_keeps_the_order():
    line, sent = DelayLine(Distance(100, 10, 0.1), random.Random(1)), range(1000)
    for number in sent:
        line.put(number.to_bytes(2), 0)
    assert not line.pop_due(0.0399)
    early = line.pop_due(0.059)
    arrived = [int.from_bytes(packet) for packet in early + line.pop_due(0.06)]
    assert arrived == sorted(arrived)
    assert len(early) < 850 < len(arrived) < 950
    assert line.next_at is None


@pytest.mark.needs
@pytest.mark.parametrize(
    "header", [b"\x45" + bytes(8) + b"\6" + bytes(10), b"\x60\0\0\0\0\0\6" + bytes(33)]
)
@pytest.mark.parametrize(
    ("segments", "expected"),
    [
        pytest.param([(1, True), (1, False)], [(10_000, 0, 1)], id="lost once"),
        pytest.param([(1, True), (1, True), (1, False)], [(10_000, 0, 2)], id="lost twice"),
        pytest.param([(1, True), (2, False), (1, False)], [], id="not silent meanwhile"),
        pytest.param([(1, False), (1, False)], [], id="lost elsewhere"),
    ],
)
def test_loss_is_reported_if_the_next_packet_repeats_it(header, segments, expected):
    losses, lines = Losses(), []
    for now, (seq, is_lost) in enumerate(segments):
        packet = header + struct.pack("!HHII", 80, 10_000, seq, 7)
        lines.append(losses.track(packet, now, is_to_client=True, is_lost=is_lost) or "")
    assert repaired_losses("\n".join(lines)) == expected


@pytest.mark.needs
@pytest.mark.parametrize("values", [(-1, 0, 0), (10, 6, 0), (10, 0, 2)])
def test_impossible_distance_is_refused(values):
    with pytest.raises(BoxError):
        Distance(*values)


@pytest.mark.slow
@pytest.mark.needs("namespaces", "btf", "cgroups", "tun")
def test_request_takes_a_round_trip_after_the_handshake(make_box, family):
    box = make_box(hosts=1)
    box.set_distance(1, Distance(200))
    began = time.monotonic()
    with closing(Connection(box, family).connect()) as connection:
        assert connection.ask() == 1
    assert time.monotonic() - began >= 0.4
