# SPDX-License-Identifier: BSD-2-Clause
"""Compares the headline figures of the README and of measurements.md with the generated results."""

from __future__ import annotations

import re

from tools.paths import ROOT

PAGE = (ROOT / "docs/measurements.md").read_text()
BENCHMARKS = (ROOT / "bench/results/benchmarks.md").read_text()
SITUATIONS = (ROOT / "tests/box/situations/reliability.md").read_text()


def section(page: str, heading: str) -> str:
    """Returns the text between a heading and the next one."""
    return page.split(f"# {heading}\n")[1].partition("\n#")[0]


def rows(text: str) -> list[list[str]]:
    """Returns the cells of all tables' rows, without their headers."""
    bodies = re.findall(r"^\|[-:|]+\n((?:\|.*\n)+)", text, re.MULTILINE)
    lines = "".join(bodies).splitlines()
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]


def test_costs_are_rows_of_the_benchmarks() -> None:
    shown, measured = rows(section(PAGE, "Costs")), [row[:6] for row in rows(BENCHMARKS)]
    assert shown
    assert [row for row in shown if row not in measured] == []


def test_broken_connections_are_those_of_the_situations() -> None:
    played = {row[0].split("**")[1]: row for row in rows(SITUATIONS) if row[0].startswith("**")}
    shown = rows(section(PAGE, "Failures"))
    assert shown
    for name, without, with_agents in shown:
        row = played[f"real size: {name}"]
        assert (without, with_agents) == (row[1], row[4])


def test_red_rows_are_counted_as_on_their_page() -> None:
    situations, combinations = (
        re.search(pattern, SITUATIONS)
        for pattern in (r"(\d+) situations, (\d+) red", r"(\d+) combinations, of which (\d+) were")
    )
    failing = " ".join(section(PAGE, "The failing rows").split())
    assert f"{situations[2]} of the {situations[1]} situations" in failing
    assert f"{combinations[2]} of the {combinations[1]} generated" in failing


def test_readme_rounds_the_measured_costs() -> None:
    costs = {row[0]: row for row in rows(section(PAGE, "Costs"))}

    def percent(what: str) -> str:
        return f"{1 - float(costs[f'{what}, compared with no XDP program'][5]):.0%}"[:-1]

    def times(what: str) -> str:
        return f"{float(costs[f'{what}, compared with the same job in DPDK'][5]):.1f}"

    lookup = costs["IPv4, 1,000,000 sessions, 100 % hits"]
    expected = [
        [percent("the same")],
        [percent("new HTTPS connections"), percent("requests")],
        [times("XDP program"), times("AF_XDP loop")],
        [times("`Forwarder.run`")],
        [f"{float(lookup[1]):.0f}", f"{float(lookup[4]):.0f}"],
    ]
    text = section((ROOT / "README.md").read_text(), "What it costs")
    assert [re.findall(r"\d[\d.]*", " ".join(row[1:])) for row in rows(text)] == expected
    [under_traffic] = [row for row in rows(section(PAGE, "Memory")) if row[0] == "under traffic"]
    assert f"about {under_traffic[-1]} MiB" in text
