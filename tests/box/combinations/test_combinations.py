# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a seed has every pair of values, and plays a small fixed sample of combinations."""

from __future__ import annotations

from itertools import combinations, product

import pytest

from tests.box.combinations.covering import DIMENSIONS, covering, is_possible, name_of, parse
from tests.box.combinations.play import situation_of
from tests.box.situations.row import Row
from tests.box.situations.stage import play

SAMPLE = {
    "uplink=bridge,offloads=on,server=HAProxy-on-device,firewall=drops,state=draining,"
    "first=agent-restarts": [],
    "uplink=bridge,server=DNAT": ["reported: clients_unseen"],
}
"""Maps each combination to what its agents must report."""


def test_seed_has_every_possible_pair() -> None:
    rows = covering(1)
    assert all(is_possible(row) and parse(name_of(row)) == row for row in rows)
    for first, second in combinations(DIMENSIONS, 2):
        pairs = product(DIMENSIONS[first], DIMENSIONS[second])
        wanted = {(a, b) for a, b in pairs if is_possible({first: a, second: b})}
        assert {(row[first], row[second]) for row in rows} == wanted


@pytest.mark.usefixtures("no_box")
@pytest.mark.parametrize("name", SAMPLE)
def test_combination_keeps_its_connections_or_reports_why_not(name: str) -> None:
    without, with_agents = (play(situation_of(name), has_agents) for has_agents in (False, True))
    row = Row.of(situation_of(name), without, with_agents)
    assert not all(one.has_survived for one in without.outcomes), "no connection was moved"
    assert (row.reasons, row.limits) == ([], SAMPLE[name])
