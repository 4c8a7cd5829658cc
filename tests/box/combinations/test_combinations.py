# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a seed has every pair of values, and plays a small fixed sample of combinations."""

from __future__ import annotations

from itertools import combinations, product
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.box.combinations import __main__ as command
from tests.box.combinations.covering import DIMENSIONS, is_possible, name_of, of_seed, parse
from tests.box.combinations.links import STACKED
from tests.box.combinations.play import situation_of
from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.stage import row_of

pytestmark = pytest.mark.slow

SAMPLE = {
    "uplink=bridge,offloads=on,server=HAProxy-on-device,firewall=drops,state=draining,"
    "first=agent-restarts": [],
    "uplink=bridge,server=direct-and-DNAT,first=proxy-stops": ["reported: clients_unseen"],
    "mtu=1500,server=HAProxy,file=added-by-reload,first=proxy-reloads": [],
    "family=IPv6,server=node,state=last-release": [],
}
"""Maps each combination to what its agents must report."""


def test_seed_has_every_possible_pair() -> None:
    rows = of_seed(1, missing=())
    assert all(is_possible(row) and parse(name_of(row)) == row for row in rows)
    for first, second in combinations(DIMENSIONS, 2):
        pairs = product(DIMENSIONS[first], DIMENSIONS[second])
        wanted = {(a, b) for a, b in pairs if is_possible({first: a, second: b})}
        assert {(row[first], row[second]) for row in rows} == wanted


def test_each_missing_uplink_is_in_one_of_three_seeds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.box.combinations.covering.covering", lambda *_: [])
    rows = [row for seed in (1, 2, 3) for row in of_seed(seed, list(STACKED))]
    assert sorted(row["uplink"] for row in rows) == sorted(STACKED)
    assert all(map(is_possible, rows))


def test_red_row_is_on_the_page_and_is_reduced_to_the_values_that_matter(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fake_play(_module: str, name: str, *_: object) -> Play:
        is_red = "uplink=bridge" in name and "firewall=drops" in name
        return Play([], {}, 0, 1.0, ["lost"] * is_red)

    red = parse("uplink=bridge,mtu=9000,firewall=drops,first=host-dies")
    page = tmp_path / "page.md"
    page.write_text("situations\n\n## Combinations\nof an earlier run\n")
    monkeypatch.setattr("tests.box.situations.runner.plays.play", fake_play)
    monkeypatch.setattr(command, "of_seed", lambda *_: [parse("plain"), red])
    monkeypatch.setattr(command, "PAGE", page)
    result = CliRunner().invoke(command.main, [])
    assert result.exit_code == 1
    assert result.output.endswith("tests.box.combinations uplink=bridge,firewall=drops\n")
    text = page.read_text()
    assert text.startswith("situations\n")
    assert "earlier run" not in text
    assert "2 combinations, of which 1 were red" in text
    assert f"* `{name_of(red)}`: RED: lost" in text


@pytest.mark.usefixtures("no_box")
@pytest.mark.parametrize(
    "name", SAMPLE, ids=["bridge with a firewall", "bridge with DNAT", "reloads", "nodes on IPv6"]
)
def test_combination_keeps_its_connections_or_reports_why_not(name: str) -> None:
    row = row_of(situation_of(name))
    assert row.without.broken + row.without.never_served, "no connection was moved"
    assert (row.reasons, row.limits) == ([], SAMPLE[name])
