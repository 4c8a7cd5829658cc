# SPDX-License-Identifier: BSD-2-Clause
"""Runs the golden packets without a tunnel header through the C forwarder."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace

import pytest

from tests.golden.observed import ALL_SLOTS, observed_rows
from tests.golden.world import golden_world
from tests.model.data_path import run_untunnelled
from tests.mutations import mutated
from tests.unit.forward.golden_forwarding import (
    BURST,
    forwarded,
    golden_forwarder,
    rows_without_tunnel,
)

MUTATIONS = 4000


@pytest.mark.parametrize("flood", [True, False], ids=["flood", "no flood"])
def test_the_forwarder_agrees_with_every_plain_golden_packet(flood: bool) -> None:
    rows = [row for row in rows_without_tunnel() if row.flood == flood and row.agent_alive]
    results = forwarded(golden_forwarder(flood=flood), [row.frame for row in rows])
    differences = [
        f"{row.description}: {row.ending}, C: {verdict}"
        for row, (verdict, frame) in zip(rows, results, strict=True)
        if (verdict, frame) != (row.ending, row.output)
    ]
    assert differences == []


@pytest.mark.parametrize("flood", [True, False], ids=["flood", "no flood"])
def test_packets_of_observed_services_are_passed_unchanged(flood: bool) -> None:
    rows = [row for row in observed_rows() if row.flood == flood and row.agent_alive]
    forwarder = golden_forwarder(flood=flood, observed=ALL_SLOTS)
    results = forwarded(forwarder, [row.frame for row in rows])
    assert results == [(row.ending, row.output) for row in rows]


def test_each_frame_is_counted_under_its_verdict() -> None:
    rows = [row for row in rows_without_tunnel() if row.flood and row.agent_alive]
    forwarder = golden_forwarder()
    forwarded(forwarder, [row.frame for row in rows])
    counted = {name: value for name, value in forwarder.counters().items() if value}
    assert counted == Counter(row.ending for row in rows)


@pytest.mark.parametrize("observed", [frozenset(), frozenset({0, 3, 5})], ids=["", "observed"])
def test_mutated_golden_packets_get_the_verdict_of_the_model(observed: frozenset[int]) -> None:
    source = random.Random(443)
    originals = [row.frame for row in rows_without_tunnel() if 14 < len(row.frame) < 1000]
    frames = [mutated(source.choice(originals), source) for _ in range(MUTATIONS)]
    world = replace(golden_world(), sent=[], observed=observed)
    results = forwarded(golden_forwarder(observed=observed), frames)
    for frame, result in zip(frames, results, strict=True):
        assert result == run_untunnelled(world, frame), frame.hex()


def test_a_burst_of_65_frames_is_refused() -> None:
    with pytest.raises(ValueError, match="at most 64"):
        golden_forwarder().forward([bytes(60)] * (BURST + 1))
