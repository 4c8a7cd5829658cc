# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `assess` separates bursts of resets from their background, and counts each once."""

from __future__ import annotations

import random
from collections.abc import Iterable

import pytest

from pyxdp_gossip.cli.assess.bursts import Assessment, ResetBurst
from pyxdp_gossip.cli.assess.command import summary
from pyxdp_gossip.units import NS_PER_S


def assess(resets: Iterable[tuple[object, float]], seconds: float) -> tuple[int, list[ResetBurst]]:
    """Returns the count and the changes of a run, whose resets are (connection, time in s)."""
    assessment = Assessment(0)
    for connection, at in resets:
        assessment.add(connection, int(at * NS_PER_S))
    return assessment.total, assessment.changes(int(seconds * NS_PER_S))


def sizes(times: list[float], seconds: float) -> list[int]:
    """Returns the size of each change, if another connection is reset at each of these times."""
    total, changes = assess(enumerate(sorted(times)), seconds)
    assert total == len(times)
    return [change.connections for change in changes]


def stale_clients(rate: float, begin: float, end: float, seed: int = 1) -> list[float]:
    chance = random.Random(seed)
    return [chance.uniform(begin, end) for _ in range(round(rate * (end - begin)))]


def change(connections: int, at: float, seconds: float) -> list[float]:
    return [at + seconds * number / connections for number in range(connections)]


def test_burst_of_resets_counts_as_an_ecmp_change_but_a_few_do_not() -> None:
    assert sizes([1, 1.1, 2.9, *change(50, 30, 0.5)], 31) == [3, 50]
    assert sizes([15, 16, 20, *change(50, 30, 0.5)], 31) == [50]


def test_repeated_reset_counts_once_until_the_port_may_be_reused() -> None:
    found = assess([("a", 1), ("a", 1.2), ("a", 100), ("a", 300)], 300)
    assert found == (2, [])


@pytest.mark.parametrize(("quiet_s", "hosts"), [(0, 2), (10, 2), (10, 4), (700, 5)])
def test_rolling_restart_is_no_background(quiet_s: int, hosts: int) -> None:
    times = [at for host in range(hosts) for at in change(200, quiet_s + 23 * host, 20)]
    assert sizes(times, quiet_s + 23 * hosts + 12) == [200] * hosts


def test_summary_begins_with_the_count_and_admits_an_unknown_cause() -> None:
    first, last = summary(*assess(enumerate(change(6000, 0, 600)), 600), 600)
    assert first == "10 m: 6,000 connections arrived without a socket on this host"
    assert last.startswith("The cause is unknown for 6,000 connections: changes of next hops")


def test_summary_lists_the_changes_after_the_count() -> None:
    first, last = summary(*assess(enumerate(change(17, 5, 0.4)), 20), 20)
    assert first.startswith("20 s: 17 connections arrived")
    assert last.endswith("  17 connections within 1 s, probably after a change of next hops")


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
