# SPDX-License-Identifier: BSD-2-Clause
"""Checks the scaling formulas against the counters of real gossip cores in virtual time."""

from __future__ import annotations

import os
from dataclasses import replace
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
    PopSize,
    batches_per_iteration,
    received_flow,
    table_bytes,
)
from bench.scaling.sim import Case, computed, deviation_percent, simulated
from bench.scaling.suite import DEVIATION_MAX, HOSTS, Options, busy_case, cost
from pyxdp_gossip._native import SessionTable, buckets_for
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.release import RELEASE
from tests.unit.gossip.scripted_pop import ScriptedPop, event
from tools.sim.run import simulate

pytestmark = pytest.mark.slow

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


def test_traffic_at_the_load_of_the_page_matches_the_formulas() -> None:
    opens = Options().opens
    case = replace(busy_case(opens, seed=1), hosts=2)
    counted = simulated(case)
    assert counted.cores["records_applied"] == pytest.approx(2 * opens, rel=0.05)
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
        pop.happens(
            first, *(event(EventKind.OPEN, count << 10 | number) for number in range(count))
        )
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
    twice = received_flow(PopSize(199, 0, 0.0), TIMING)
    assert twice == received_flow(rest, TIMING).times(2)


# ---- the command and the page ----


def test_scaling_without_root_computes_the_traffic_and_claims_no_join(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    results = tmp_path / "results"
    argv = ["scaling", "--quick", "--json", str(results / "scaling.json")]
    done = CliRunner().invoke(main, argv)
    assert done.exit_code == 0, done.output
    report.write(results, tmp_path)
    page = (tmp_path / scaling_page.PAGE).read_text()
    result = result_file.read(results / "scaling.json")
    assert result.command in page
    assert result.rows[1:] == [cost(Options(), hosts) for hosts in HOSTS]
    assert f"from version {RELEASE}." in page
    assert scaling_page.NO_JOINS in page
    assert "scaling" not in (tmp_path / report.PAGE).read_text()


@pytest.mark.parametrize("option", ["--simulate=20,x", "--hosts=4", "--throttled=245"])
def test_invalid_list_of_sizes_is_refused(option: str) -> None:
    done = CliRunner().invoke(main, ["scaling", option])
    assert done.exit_code == 2
    assert "is no list of" in done.output


def test_committed_scaling_page_matches_the_committed_results(tmp_path: Path) -> None:
    report.write(report.RESULTS, tmp_path)
    written = (tmp_path / scaling_page.PAGE).read_text()
    assert (report.DOCS / scaling_page.PAGE).read_text() == written, "run `make report`"
