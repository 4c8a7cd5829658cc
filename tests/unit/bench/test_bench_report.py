# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the page of `python -m bench report` matches the results, and lists missing ones."""

from __future__ import annotations

import io
import statistics
from operator import truediv
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from matplotlib.figure import Figure
from rich.console import Console

from bench.__main__ import TABLE_COLUMNS_MAX, main, show
from bench.harness.result_file import ResultError
from bench.library import udp_overload
from bench.page import nic, plot, report
from bench.page.cells import cells, display_name, short
from bench.page.sections import SECTIONS
from bench.veth import forward, rounds
from tests.unit.bench.bench_results import forward_row, write

COMMITTED = report.read_all(report.RESULTS)
FORWARD = [forward_row([0.1, 1.0, 4.0, 9.0], [4.0, 2.5, 6.4, 1.0])]
BACKLOG = [FORWARD[0] | {"peer": "testpmd"}]
GOSSIP = [{"what": "join", "value": 0.25, "unit": "s"}]


def report_page(tmp_path: Path) -> str:
    """Writes and returns the page for the results in `tmp_path/results`."""
    return report.write(tmp_path / "results", tmp_path / "docs").read_text()


def test_line_has_both_figures_the_ratio_and_its_spread(tmp_path: Path) -> None:
    write(tmp_path / "results" / "backlog.json", "backlog", BACKLOG, release="0.7.0")
    page = report_page(tmp_path)
    peer = display_name("testpmd")
    assert f" with testpmd | 2.00 | Mpps | {peer} | 4.00 | 0.50 | range 0.025 to 9.00 |" in page
    assert "Measured by `python -m bench backlog --seed 1` with version 0.7.0." in page
    assert "* processor: a processor" in page


@pytest.mark.parametrize(
    ("ratios", "expected"),
    [
        ([0.68], "0.68"),
        ([1.19, 0.68, 0.49, 0.64], "0.66 (range 0.49 to 1.19)"),
        ([1.19, 0.68, 0.49, 0.64, 0.66], "0.66 (0.64 to 0.68)"),
    ],
)
def test_spread_is_the_range_with_too_few_rounds_for_quartiles(
    ratios: list[float], expected: str
) -> None:
    row = dict(COMMITTED["nic"].rows[0])
    for key in ("samples", "cpu_samples"):
        row |= {key: ratios, f"theirs_{key}": [1.0] * len(ratios)}
    shown = dict(zip(nic.COLUMNS, nic.cells(row), strict=True))
    assert shown["rate ratio"] == shown["CPU ratio"] == expected


def test_forwarding_ratio_is_paired_by_rounds() -> None:
    """The machine is fast in some rounds. The quotient of the two medians would be 1.8."""
    rates = {"ours-xsk": [0.9, 1.8, 1.8], "testpmd": [1.0, 1.0, 2.0]}
    results = {
        name: rounds.Measured(some, some, some, paced={"lost_inside": 0})
        for name, some in rates.items()
    }
    assert forward.row(*rates, results, rounds.QUICK)["ratio"] == 0.9


@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.benchmark)
def test_published_line_is_measured_and_paired_by_rounds(section) -> None:
    named = dict(section.named(COMMITTED[section.benchmark].rows))
    assert list(named) == list(section.lines)
    for name, row in named.items():
        if "peer" in row:
            paired = statistics.median(map(truediv, row["samples"], row["theirs_samples"]))
            assert row["ratio"] == pytest.approx(paired, rel=0.02), name
            _, ours, _, _, theirs, ratio, _ = (cell.replace(",", "") for cell in cells(name, row))
            assert float(ratio) == pytest.approx(float(ours) / float(theirs), rel=0.05), name


@pytest.mark.parametrize(
    ("value", "expected"),
    [(21367.6, "21,368"), (41.12, "41.1"), (8.166, "8.17"), (0.5271, "0.53"), (0.0449, "0.045"),
     (0, "0"), (3, "3"), (None, ""), ("ours-xdp", "ours-xdp")],
)  # fmt: skip
def test_figure_is_rounded_by_its_size(value: Any, expected: str) -> None:
    assert short(value) == expected


def test_benchmark_variants_have_readable_names() -> None:
    assert display_name("ours-xdp") == "XDP program"
    assert display_name("ours-xsk-geneve-ipv6") == "AF_XDP loop, Geneve, IPv6"
    assert display_name("need_wakeup off") == "need_wakeup off"


@pytest.mark.parametrize("name", COMMITTED)
def test_benchmark_output_fits_a_terminal(name: str) -> None:
    screen = io.StringIO()
    show(Console(file=screen, width=TABLE_COLUMNS_MAX), COMMITTED[name].rows)
    assert max(map(len, screen.getvalue().splitlines())) <= TABLE_COLUMNS_MAX
    assert "…" not in screen.getvalue()


def test_plot_has_the_same_bytes_each_time(tmp_path: Path) -> None:
    paths = tmp_path / "first.svg", tmp_path / "second.svg"
    for path in paths:
        plot.save(COMMITTED["lookup"].rows, path)
    assert paths[0].read_text() == paths[1].read_text()
    assert "rte_hash, 0 % hits" in paths[0].read_text()


def test_overload_has_a_plot_with_the_losses(tmp_path: Path) -> None:
    point = {"what": "proxy", "load_percent": 200, "offered_pps": 2000, "sent": 4000, "late": 0}
    rows = [{**point, "case": name, "value": 900, "lost": 2200} for name in ("ours", "nginx")]
    write(tmp_path / "results" / "python.json", "python", rows)
    assert f"]({report.OVERLOAD_PLOT})" in report_page(tmp_path)
    assert "nginx: lost" in (tmp_path / "docs" / report.OVERLOAD_PLOT).read_text()


def test_overload_point_has_the_medians_and_the_range_of_its_windows() -> None:
    keys = "value", "lost", "median_ms"
    figures = (0, 2000, None), (900, 1100, 7), (1500, 500, 7)
    point = udp_overload.medians_of([dict(zip(keys, window, strict=True)) for window in figures])
    assert [point[key] for key in ("rounds", "min", "max", *keys)] == [3, 0, 1500, 900, 1100, 7]


def test_overload_curves_run_forwards_although_the_clients_fall_behind() -> None:
    rows = [
        {"load_percent": percent, "offered_pps": sent, "sent": sent, "value": 40, "lost": sent - 40}
        for percent, sent in ((110, 56), (150, 79), (200, 67))
    ]
    axes = Figure().add_subplot()
    plot.draw_server(axes, "nginx", rows, "grey")
    assert [list(line.get_xdata()) for line in axes.lines] == [[110, 150, 200]] * 2


def test_millions_of_nanoseconds_are_shown_as_milliseconds() -> None:
    row = {"unit": "ns per call", "samples": [1_502_168], "theirs_samples": [79_479]}
    assert cells("stats", row) == ("stats", "1.50", "ms per call", "", "0.079", "18.9", "")


def test_missing_and_unknown_results_are_marked_as_not_measured(tmp_path: Path) -> None:
    for name in ("forward", "bananas"):
        write(tmp_path / "results" / f"{name}.json", name, [{"colour": "green"}, {}])
    page = report_page(tmp_path)
    assert "green" not in page
    assert page.count("Not measured") == len(SECTIONS)


def test_different_machines_are_listed_separately(tmp_path: Path) -> None:
    write(tmp_path / "results" / "backlog.json", "backlog", BACKLOG, idle_share=0.5)
    write(tmp_path / "results" / "gossip.json", "gossip", GOSSIP, kernel="6.1")
    page = report_page(tmp_path)
    assert "## Machine 2" in page
    assert "bench backlog --seed 1` on machine 1." in page
    assert "bench gossip --seed 1` on machine 2." in page


def test_broken_result_file_gives_a_one_line_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    results = tmp_path / "results"
    write(results / "gossip.json", "gossip", GOSSIP)
    write(results / "gossip2.json", "gossip", GOSSIP)
    with pytest.raises(ResultError, match="another file has the benchmark gossip"):
        report_page(tmp_path)
    (results / "gossip2.json").write_text("{")
    monkeypatch.setattr(report, "RESULTS", results)
    monkeypatch.setattr(report, "DOCS", tmp_path / "docs")
    ran = CliRunner().invoke(main, ["report"])
    assert (ran.exit_code, len(ran.output.splitlines())) == (2, 1)
    assert "gossip2.json: this is not JSON" in ran.output
    assert not (tmp_path / "docs").exists()


def test_committed_page_matches_the_committed_results() -> None:
    assert (report.DOCS / report.PAGE).read_text() == report.page(COMMITTED), "run `make report`"
