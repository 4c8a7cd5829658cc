# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `assess` separates bursts of resets from their background, and counts each once."""

from __future__ import annotations

import random
from collections.abc import Hashable, Iterable

import pytest

from pyxdp_gossip.cli.assess.bursts import Assessment
from pyxdp_gossip.units import NS_PER_S


def assess(resets: Iterable[tuple[Hashable, float]], seconds: float) -> Assessment:
    """Returns the assessment of a run, whose resets are given as (connection, time in seconds)."""
    assessment = Assessment(0)
    for connection, at in resets:
        assessment.advance(int(at * NS_PER_S))
        assessment.add(connection, int(at * NS_PER_S))
    assessment.finish(int(seconds * NS_PER_S))
    return assessment


def sizes(times: list[float], seconds: float) -> list[int]:
    """Returns the size of each change, if another connection is reset at each of these times."""
    found = assess(enumerate(sorted(times)), seconds)
    assert found.at_changes + found.others == len(times)
    return [change.connections for change in found.changes]


def stale_clients(rate: float, begin: float, end: float, seed: int = 1) -> list[float]:
    chance = random.Random(seed)
    return [chance.uniform(begin, end) for _ in range(round(rate * (end - begin)))]


def change(connections: int, at: float, seconds: float) -> list[float]:
    return [at + seconds * number / connections for number in range(connections)]


def test_burst_of_resets_counts_as_an_ecmp_change_but_a_few_do_not() -> None:
    assert sizes([1, 1.1, 2.9, 15, 16, 20, *change(50, 30, 0.5)], 31) == [3, 50]


def test_repeated_reset_counts_once_until_the_port_may_be_reused() -> None:
    found = assess([("a", 1), ("a", 1.2), ("a", 100), ("a", 300)], 300)
    assert (found.changes, found.others) == ([], 2)


def test_burst_is_reported_after_a_silence() -> None:
    assessment = Assessment(0)
    for connection in "abc":
        assessment.add(connection, NS_PER_S)
    assessment.advance(2 * NS_PER_S)
    assert assessment.changes == []
    assessment.advance(12 * NS_PER_S)
    assert assessment.at_changes == 3


@pytest.mark.parametrize(
    ("rate", "seconds"), [(0.02, 7200), (0.2, 3600), (0.7, 1200), (1, 30), (5, 30), (100, 100)]
)
def test_steady_background_is_no_change(rate: float, seconds: int) -> None:
    for seed in range(3):
        assert sizes(stale_clients(rate, 0, seconds, seed), seconds) == []


@pytest.mark.parametrize("rate", [2, 5])
def test_background_that_begins_and_ends_is_no_change(rate: float) -> None:
    assert sizes(stale_clients(rate, 700, 900), 1000) == []


@pytest.mark.parametrize("at", [0, 15, 29.5])
@pytest.mark.parametrize("rate", [1, 5, 20])
def test_change_is_counted_without_the_background(rate: int, at: float) -> None:
    (size,) = sizes(stale_clients(rate, 0, 30) + change(40, at, 0.3), 30)
    assert abs(size - 40) <= 10  # The number of stale clients around the change is random.


@pytest.mark.parametrize(("rate", "seconds"), [(0, 5.9), (0.002, 3), (0.01, 0.3)])
def test_change_of_three_is_found_on_a_quiet_host(rate: float, seconds: float) -> None:
    assert sizes(stale_clients(rate, 0, 2000) + change(3, 1000, seconds), 2000) == [3]


def test_changes_in_quick_succession_are_counted_separately() -> None:
    times = [*change(1000, 100, 1), *change(3, 105, 0.1), *change(40, 110, 0.3)]
    assert sizes(times, 200) == [1000, 3, 40]


@pytest.mark.parametrize("mean_idle_s", [1, 10, 35])
def test_change_with_idle_clients_is_one_change(mean_idle_s: int) -> None:
    chance = random.Random(1)
    (size,) = sizes([700 + chance.expovariate(1 / mean_idle_s) for _ in range(1000)], 1200)
    assert size > 750


@pytest.mark.parametrize("keep_alive_s", [60, 120])
@pytest.mark.parametrize("background", [0, 0.1])
def test_change_that_breaks_idle_clients_counts(keep_alive_s: int, background: float) -> None:
    idle = stale_clients(1000 / keep_alive_s, 700, 700 + keep_alive_s)
    (size,) = sizes(idle + stale_clients(background, 0, 1200, seed=2), 1200)
    assert 900 < size < 1050
