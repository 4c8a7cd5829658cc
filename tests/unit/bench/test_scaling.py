# SPDX-License-Identifier: BSD-2-Clause
"""Checks the scaling formulas against the counters of real gossip cores in virtual time."""

from __future__ import annotations

from dataclasses import replace
from math import inf
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.harness import result_file
from bench.page import report
from bench.scaling import page as scaling_page
from bench.scaling.formulas import (
    COLD_BYTES,
    FULL,
    PENDING_MAX,
    Costs,
    PopSize,
    batches_per_iteration,
    cpu_share,
    join_s,
    largest,
    received_flow,
    snapshot_datagrams,
    table_bytes,
)
from bench.scaling.sim import Case, computed, deviation_percent, simulated
from bench.scaling.suite import DEVIATION_MAX, HOSTS, Options, cost
from pyxdp_gossip._native import SessionTable, buckets_for
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.sim.run import simulate
from tests.unit.gossip.scripted_pop import ScriptedPop, event

pytestmark = pytest.mark.slow

COSTS = Costs(receive=1, beat=10, log=20, record=0.2, other=30, turn=10, member_bytes=12_000)
TIMING = Timing()


# ---- the formulas compared with the cores ----


@pytest.mark.parametrize("hosts", [5, 20])
def test_idle_pop_traffic_matches_the_formulas_exactly(hosts: int) -> None:
    case = Case(hosts, 0.0)
    counted = simulated(case)
    assert deviation_percent(counted.received, computed(case, counted)) == pytest.approx(0)
    assert counted.received.datagrams_per_s > 10


@pytest.mark.parametrize("case", [Case(5, 20.0, seconds=6), Case(5, 400.0), Case(20, 50.0)])
def test_loaded_pop_traffic_matches_the_formulas(case: Case) -> None:
    counted = simulated(case)
    assert counted.cores["records_applied"] > 0
    assert deviation_percent(counted.received, computed(case, counted)) < DEVIATION_MAX


@pytest.mark.full
def test_tables_of_a_large_simulated_pop_hold_every_session() -> None:
    cores = simulated(Case(100, 50.0, seconds=2)).cores
    assert cores["records_applied"] > 0
    assert cores["records_refused"] == cores["digests_differ"] == 0


def test_number_of_full_batches_matches_the_formulas() -> None:
    pop = ScriptedPop(TIMING)
    first = pop.start(1)
    pop.run(1500)
    for count in (FULL, FULL + 1, 2 * PENDING_MAX):
        before = first.core.counters.batches_sent
        pop.happens(first, *(event(EventKind.OPEN, count << 10 | one) for one in range(count)))
        pop.run(200)
        assert first.core.counters.batches_sent - before == batches_per_iteration(count)


def test_hosts_that_start_as_members_need_no_snapshot_or_repair() -> None:
    """Simulated hosts that start as members send heartbeats, but no joins or member queries."""
    met = simulate(6, 3, calm=True, met=True, seconds=4.0)
    joined = simulate(6, 3, calm=True, seconds=4.0)
    assert met.violations == joined.violations == []
    assert met.core_counts["shards_sent"] == 0 < joined.core_counts["shards_sent"]
    assert met.core_counts["digests_differ"] == met.core_counts["unproven"] == 0


@pytest.mark.parametrize("sessions", [1000, 100_000, 1_000_000])
def test_table_size_formula_matches_the_real_table(sessions: int) -> None:
    buckets = buckets_for(sessions)
    shared = SessionTable.required_bytes(4, buckets)
    header = shared - buckets * 64
    assert 0 < header <= 4096
    assert table_bytes(sessions) == shared - header + buckets * 4 * COLD_BYTES


# ---- properties of the formulas themselves ----


def test_busy_host_sends_three_times_the_datagrams_of_an_idle_host() -> None:
    rest, busy = PopSize(100, 0, 0.0), PopSize(100, 0, 50_000)
    at_rest = received_flow(rest, TIMING).datagrams_per_s
    assert received_flow(busy, TIMING).datagrams_per_s == pytest.approx(3 * at_rest)
    assert cpu_share(rest, TIMING, COSTS) < cpu_share(busy, TIMING, COSTS)
    twice = received_flow(PopSize(199, 0, 0.0), TIMING)
    assert twice == received_flow(rest, TIMING).times(2)


def test_overloaded_host_never_finishes_its_join() -> None:
    target = PopSize(1000, 100_000_000, 10_000_000)
    assert cpu_share(target, TIMING, COSTS) > 1
    assert join_s(target, TIMING, COSTS) == inf
    assert join_s(replace(target, opens_per_s=0), TIMING, COSTS) < 100
    assert (snapshot_datagrams(0), snapshot_datagrams(FULL + 1)) == (1, 3)


def test_largest_finds_the_last_value_that_fits() -> None:
    assert largest(lambda number: number * number <= 50, 0, 100) == 7
    assert largest(lambda number: number < 0, 5, 9) == 4
    assert largest(lambda number: True, 5, 9) == 9


# ---- the command and the page ----


def test_scaling_page_has_the_figures_that_the_command_measured(tmp_path: Path) -> None:
    results = tmp_path / "results"
    argv = ["scaling", "--quick", "--json", str(results / "scaling.json")]
    done = CliRunner().invoke(main, argv)
    assert done.exit_code == 0, done.output
    report.write(results, tmp_path)
    page = (tmp_path / scaling_page.PAGE).read_text()
    result = result_file.read(results / "scaling.json")
    assert result.command in page
    for row in result.rows:
        value = scaling_page.estimate(row["value"]) if row["what"] == "limit" else row.get("value")
        assert scaling_page.format_value(value) in page
    assert "scaling" not in (tmp_path / report.PAGE).read_text()


def test_invalid_list_of_sizes_is_refused() -> None:
    done = CliRunner().invoke(main, ["scaling", "--simulate", "20,x"])
    assert done.exit_code == 2
    assert "is no list of" in done.output


def test_scaling_page_matches_the_current_formulas() -> None:
    """The traffic does not depend on the machine, so a stale page is detected without results."""
    text = (
        (report.DOCS / scaling_page.PAGE).read_text().split("## What the others cost a host\n")[1]
    )
    lines = [line for line in text.split("\n## ")[0].splitlines() if line.startswith("| ")][1:]
    made = [cost(Options(), hosts, COSTS) for hosts in HOSTS]
    keys = ("hosts", "datagrams_a_s", "mbit")
    expected = [[scaling_page.format_value(row[key]) for key in keys] for row in made]
    assert [line.strip("| ").split(" | ")[:3] for line in lines] == expected, "run `make scaling`"


def test_committed_scaling_page_matches_the_committed_results(tmp_path: Path) -> None:
    report.write(report.RESULTS, tmp_path)
    written = (tmp_path / scaling_page.PAGE).read_text()
    assert (report.DOCS / scaling_page.PAGE).read_text() == written, "run `make report`"
