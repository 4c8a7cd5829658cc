# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `assess` groups resets into bursts, and counts each connection once."""

from __future__ import annotations

from pyxdp_gossip.cli.assess.bursts import Assessment
from pyxdp_gossip.units import NS_PER_S


def assess(resets: list[tuple[str, float]]) -> Assessment:
    """Returns the assessment of resets that are given as (connection, time in seconds)."""
    assessment = Assessment()
    for connection, at in resets:
        assessment.add(connection, int(at * NS_PER_S))
    assessment.close_burst()
    return assessment


def test_burst_of_resets_counts_as_an_ecmp_change_but_a_few_do_not() -> None:
    resets = [("a", 1), ("b", 1.1), ("c", 2.9), ("d", 10), ("e", 11), ("f", 20), *(
        (str(number), 30 + number / 100) for number in range(50)
    )]  # fmt: skip
    found = assess(resets)
    assert [change.connections for change in found.changes] == [3, 50]
    assert (found.at_changes, found.others) == (53, 3)


def test_repeated_reset_counts_once_until_the_port_may_be_reused() -> None:
    found = assess([("a", 1), ("a", 1.2), ("a", 100), ("a", 300)])
    assert (found.changes, found.others) == ([], 2)


def test_burst_stays_open_while_more_resets_may_join_it() -> None:
    assessment = Assessment()
    for connection in "abc":
        assessment.add(connection, NS_PER_S)
    assessment.close_burst(2 * NS_PER_S)
    assert assessment.changes == []
    assessment.close_burst(4 * NS_PER_S)
    assert assessment.at_changes == 3
