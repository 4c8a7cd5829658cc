# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a seed has every pair of values, and plays a small fixed sample of combinations."""

from __future__ import annotations

from itertools import combinations, product
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.box.combinations import __main__ as command
from tests.box.combinations.covering import DIMENSIONS, covering, is_possible, name_of, parse
from tests.box.combinations.play import situation_of
from tests.box.situations.measured import Play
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


def test_red_row_is_on_the_page_and_is_reduced_to_the_values_that_matter(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fake_play(_module: str, name: str, _how: str) -> Play:
        is_red = "uplink=bridge" in name and "firewall=drops" in name
        return Play([], {}, 0, 1.0, ["lost"] * is_red)

    red = parse("uplink=bridge,mtu=9000,firewall=drops,first=host-dies")
    page = tmp_path / "page.md"
    page.write_text("situations\n\n## Combinations\nof an earlier run\n")
    monkeypatch.setattr("tests.box.situations.runner.play", fake_play)
    monkeypatch.setattr(command, "covering", lambda _seed: [parse("plain"), red])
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
@pytest.mark.parametrize("name", SAMPLE, ids=["bridge with a firewall", "bridge with DNAT"])
def test_combination_keeps_its_connections_or_reports_why_not(name: str) -> None:
    without, with_agents = (play(situation_of(name), has_agents) for has_agents in (False, True))
    row = Row.of(situation_of(name), without, with_agents)
    assert not all(one.has_survived for one in without.outcomes), "no connection was moved"
    assert (row.reasons, row.limits) == ([], SAMPLE[name])
