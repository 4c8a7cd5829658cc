# SPDX-License-Identifier: BSD-2-Clause
"""Tests the limits against packet storms: both flood rate limits and the packet event ring."""

from __future__ import annotations

import struct
from typing import Any

from tests.golden.packets import patched
from tests.golden.tunnel import tunnelled
from tests.kernel.cases import IPV4_SUFFICES, IPV6_SUFFICES
from tests.kernel.dataplane_fixture import host_under_test
from tests.kernel.live_connection import segment
from tests.model.parser import parse

Pair = tuple[Any, Any]


ETHERNET_BYTES = 14
STORM = 200
# The token bucket holds this many floods.
BURST = 5


@IPV4_SUFFICES
def test_storm_of_new_misses_does_not_use_the_limit_for_seen_clients(
    pair: Pair, family: int
) -> None:
    limits = {"flood_rate_pps": 1, "flood_new_rate_pps": 1, "flood_burst_s": float(BURST)}
    storm = [segment(family, 20000 + number, "A", 1, 1) for number in range(STORM)]
    with host_under_test(pair[0], is_frozen=True, **limits) as limited:
        limited.set_flood()
        (first,) = limited.run_all(storm[:1])
        assert first.ending == "miss_flooded"
        endings = [verdict.ending for verdict in limited.run_all(storm[1:])]
        assert "miss_over_budget_new" in endings[-2:]
        assert endings.count("miss_flooded") == BURST
        again = [verdict.ending for verdict in limited.run_all(storm[-1:] * STORM)]
        assert again[:BURST] == ["miss_flooded"] * BURST
        assert "miss_over_budget_seen" in again[-2:]


@IPV6_SUFFICES
def test_misdirected_packet_counts_against_the_limit_for_seen_clients(
    pair: Pair, family: int
) -> None:
    limits = {"flood_rate_pps": 1, "flood_burst_s": float(BURST)}
    segments = (segment(family, 20000 + number, "A", 1, 1) for number in range(STORM))
    frames = [tunnelled(frame[ETHERNET_BYTES:]) for frame in segments]
    with host_under_test(pair[0], is_frozen=True, **limits) as limited:
        limited.set_flood()
        endings = [verdict.ending for verdict in limited.run_all(frames)]
    assert endings[0] == "misdirected_flooded"
    assert "misdirected_dropped" in endings[-2:]


@IPV4_SUFFICES
def test_full_ring_of_packet_events_is_counted(pair: Pair, family: int) -> None:
    capacity = (1 << 20) // 48  # Each record has 40 bytes and an 8-byte header.
    frame = segment(family, 0, "A", 1, 1)
    at = parse(frame).l4
    ports = (struct.pack("!H", 1024 + number) for number in range(capacity + 50))
    with host_under_test(pair[0]) as host:
        host.run_unchecked([patched(frame, at, port) for port in ports])
        assert host.namespace.run(host.plane.reports.statistics)["packet_events_lost"] >= 50
