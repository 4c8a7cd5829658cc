# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the benchmarks run and write what the report reads, but not how fast they are."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from bench.gossip import figures as gossip_figures
from bench.gossip import latency as gossip_latency
from bench.gossip import suite as gossip
from bench.harness import machine, result_file
from bench.harness.world import World
from bench.host import overhead
from bench.library import python, udp_clients, udp_echo, udp_overload
from bench.page import report
from bench.page.sections import FORWARDER, PYTHON
from bench.scaling import page as scaling_page
from bench.scaling import phases
from bench.table import instructions, lookup, sharing
from bench.veth import formats, forward, rounds
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from tests.kernel.bench.leftovers import stale_resources
from tests.kernel.cases import IPV6_SUFFICES, full, only
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow


def assert_compared(row: dict[str, Any]) -> None:
    """Asserts that a comparison row has either figures or a note that explains their absence."""
    for key in ("peer", "unit", "rounds", "bound_by"):
        assert row[key], key
    if row.get("note"):
        assert row["ratio"] is None
        return
    assert row["ratio"] == pytest.approx(row["ours"] / row["theirs"], rel=0.01)
    assert 0 < row["min"] <= row["ours"] <= row["max"]
    assert 0 < row["theirs_min"] <= row["theirs"] <= row["theirs_max"]


@pytest.mark.full  # It needs DPDK.
def test_both_forwarders_write_the_same_bytes_in_each_published_case() -> None:
    rows = lookup.measure_forwarders(10_000, 1, processes=1, rounds=1)
    assert [name for name, _ in FORWARDER.named(rows)] == [
        name for name, wanted in FORWARDER.lines.items() if wanted["entries"] == 10_000
    ]


@IPV6_SUFFICES
def test_lookup_rows_describe_what_was_measured(family: int) -> None:
    rows = lookup.measure(family, 1000, 1, rounds=2)  # This also verifies each lookup result.
    kinds = [(row["what"], row["hit_percent"]) for row in rows]
    whole = [("forward", 100)] if family == 4 else []
    assert kinds == [("look up", 100), *whole, ("look up", 50), ("look up", 0)]
    for row in rows:
        assert (row["entries"], row["pages"], len(row["samples"])) == (1000, "huge", 2)
        assert 0 < row["min"] <= row["value"] <= row["max"]
        assert row["bytes_when_full"] == pytest.approx(20 if family == 4 else 40, rel=0.01)
        if row["ratio"] is None:
            assert row["note"] == lookup.NO_PEER
        else:
            assert 0 < row["ratio_min"] <= row["ratio"] <= row["ratio_max"]


@pytest.mark.full
@pytest.mark.parametrize("part", ["forward", "turn of the loop"])
def test_instructions_per_stray_are_counted(part: str) -> None:
    row = instructions.measure(part, 64, 1000)  # This also verifies that each frame is a stray.
    if row["value"] is None:
        assert row["note"] == instructions.NO_VALGRIND
        return
    assert 0 < row["mispredicted"] < row["branches"]
    assert row["branches"] + row["loads"] + row["stores"] < row["value"]
    assert row["lines_missed_l3"] < row["lines_missed_l1"]  # All data fits in the L3 cache.


@pytest.mark.full
def test_readers_that_share_a_table_are_compared_with_one_alone() -> None:
    rows = sharing.measure(1000, 1, 2)  # This also verifies each lookup result.
    assert [row["what"] for row in rows] == [
        "beside writer", "beside reader", "small pages", "map",
    ]  # fmt: skip
    assert 0 < rows[0]["updates_a_s"] < 1.2 * 1_000_000
    for row in rows:
        assert (row["entries"], row["unit"], len(row["theirs_samples"])) == (1000, "ns per key", 2)
        assert 0 < row["ratio_min"] <= row["ratio"] <= row["ratio_max"]


def test_xdp_benchmark_writes_its_rows_and_leaves_nothing_behind(tmp_path: Path) -> None:
    path = tmp_path / "xdp.json"
    quickly = "from bench.__main__ import main, xdp; xdp.FULL = xdp.QUICK; main()"
    argv = [sys.executable, "-c", quickly, "xdp", "--json", str(path), "--seed", "3"]
    process = subprocess.Popen(argv, stdout=subprocess.DEVNULL, cwd=ROOT)
    assert process.wait(WAIT_TIMEOUT_S) == 0
    result = json.loads(path.read_text())
    assert (result["bench"], result["seed"]) == ("xdp", 3)
    assert {row["what"] for row in result["rows"]} >= {"no service", "received stray"}
    assert stale_resources(process.pid) == []


@pytest.mark.needs
def test_variants_run_equally_often_in_alternating_order() -> None:
    order = machine.interleaved_order(["a", "b", "c"], 4)
    assert order == [*"abc", *"cba", *"bca", *"acb"]


@pytest.mark.full
def test_forwarders_return_what_was_sent_and_ours_loses_nothing() -> None:
    rows = forward.run(3, rounds.QUICK)
    expected = {(1, *pair) for pair in forward.COMPARISONS}
    expected |= {(2, *pair) for pair in forward.TWO_QUEUE_COMPARISONS}
    assert {(row["queues"], row["forwarder"], row["peer"]) for row in rows} == expected
    for row in rows:
        assert_compared(row)
        assert row["plane"] in ("xdp", "xsk")
        assert row["frame_len"] == (74 if "ipv6" in row["forwarder"] else 60)
        assert row["entries"] == rounds.QUICK.sessions
        if row["ratio"]:
            assert row["paced_returned"] > 0
            assert row["lost_inside"] == 0
    assert rows[0]["ratio"] is not None, "the XDP plane can always be measured"
    assert stale_resources(os.getpid()) == []


@pytest.mark.full
def test_each_tunnel_format_returns_what_was_sent() -> None:
    rows = formats.run(3, rounds.QUICK, ["xdp"])
    assert len(rows) == 5
    for row in rows:
        assert_compared(row)
        assert row["ratio"] is not None
        assert row["lost_inside"] == 0


@pytest.mark.full
def test_overhead_is_measured_with_the_sessions_in_the_agents_table() -> None:
    rows = overhead.run(3, overhead.QUICK)
    expected = {
        (load.what, variant.name, peer)
        for variant in overhead.VARIANTS
        for load in variant.loads
        for peer in variant.peers
    }
    assert {(row["what"], row["variant"], row["peer"]) for row in rows} == expected
    assert {row["encapsulation"] for row in rows} == {None, *ENCAPSULATIONS}
    for row in rows:
        assert_compared(row)
        if row["what"] == "requests" and row["encapsulation"]:
            assert row["own_percent"] > 90
    assert stale_resources(os.getpid()) == []


GOSSIP_ROWS = {
    "apply": ["10 M/s"],
    "encode": ["10 M/s", "10 M/s"],
    "end_to_end": ["5 M/s"],
    "wire_bytes": ["<= 9.5"],
    "change": ["p99 as without a change"] * 2,
    "latency": [gossip_latency.LATENCY_TARGET] * 3,
    "loss": ["nothing missing", "nothing missing after it ends"],
    "death": ["median <= 1100 ms, p99 <= 1400 ms", "0"],
    "join": ["<= 0.4 s", "<= 130 MB", "", "", ""],
    "idle": ["<= 1 % among 100 hosts"],
    "conntrackd": [
        *["faster than conntrackd"] * 2,
        *["less than conntrackd"] * 6,
        *["faster than conntrackd"] * 2,
    ],
}
"""Maps each part of the gossip benchmark to the targets of its rows."""


@pytest.mark.parametrize("task", [*map(full, ("receive", "send", "send back")), "take"])
def test_each_python_api_is_compared_with_plain_c(task: str) -> None:
    rows = python.frame_rows(1, python.Effort(rounds=1, window_s=0.1), [task])
    assert [row["case"] for row in rows] == ["packets", "bursts", "rings"]
    for row in rows:
        assert (row["what"], row["peer"]) == (task, "plain C loop")
        assert row["value"] > 0 < row["theirs"]
        assert row["ratio"] > 0


@pytest.mark.parametrize("name", only(("dnslib",), [load.name for load in udp_echo.LOADS]))
def test_each_published_udp_server_is_measured_on_its_stated_path(name):
    (load,) = (load for load in udp_echo.LOADS if load.name == name)
    scheduling = os.sched_getscheduler(0), os.sched_getaffinity(0)
    rows = udp_echo.run(1, 0.1, [load])
    assert (os.sched_getscheduler(0), os.sched_getaffinity(0)) == scheduling
    published = [line for line, wanted in PYTHON.lines.items() if wanted["what"] == name]
    assert list(dict(PYTHON.named(rows))) == published != []
    for row in rows:
        assert row["value"] > 0 < row["theirs"]
        is_new = load in (udp_echo.ONE_TIME, udp_echo.DNS) and row["case"].startswith("transport")
        if row["case"].startswith("socket") or load is udp_echo.ONE_TIME_LONG or is_new:
            assert row["sent_by_stack"] == 1
        elif load in (udp_echo.BUSY, udp_echo.ONE_TIME, udp_echo.THOUSAND):
            assert row["sent_by_stack"] < 0.5


def test_udp_client_accepts_only_the_losses_that_the_link_has_counted(monkeypatch):
    monkeypatch.setattr(udp_clients, "TIMEOUT_S", 0)
    host = mock.Mock()
    host.wire.send = len
    host.sockets.receive_into.side_effect = [5, 0, 6, 0]
    host.dropped_by_link.side_effect = lambda: 3 * host.sockets.receive_into.called
    client = udp_clients.busy(host, b"", burst=8)
    assert next(client) == 8
    with pytest.raises(RuntimeError, match="2 replies are missing"):
        next(client)


@pytest.mark.parametrize(
    ("pair", "count"),
    [(udp_overload.PAIRS[0], 1), pytest.param(udp_overload.PAIRS[1], 3, marks=pytest.mark.full)],
)
def test_overloaded_udp_servers_answer_and_no_request_is_counted_twice(pair, count):
    cpus = os.sched_getaffinity(0)
    rows = udp_overload.run(0.6, [200], [pair], count)
    assert os.sched_getaffinity(0) == cpus
    assert tuple(row["case"] for row in rows) == pair.servers
    for row in rows:
        assert 0 <= row["lost"] < row["sent"]
        assert len(row["samples"]) == count


@pytest.mark.parametrize("part", only(("apply", "encode"), gossip.PARTS))
@pytest.mark.needs
def test_each_part_of_the_gossip_benchmark_has_its_rows(part: str) -> None:
    rows = gossip.run(3, gossip_figures.QUICK, gossip.Options([part]))
    assert [row["what"] for row in rows] == [part] * len(rows)
    assert [row["target"] for row in rows] == GOSSIP_ROWS[part]
    assert all(row["unit"] and row["value"] >= 0 for row in rows)
    assert next(row for row in rows if "case" not in row) is rows[0]
    for row in rows:
        if part in ("latency", "loss"):
            assert row["missing"] == 0
            assert row["p50"] <= row["p99"] <= row["p999"] <= row["max"]
            assert row["poll_p50"] > 0, "how exact it is"
    if part in ("end_to_end", "join"):
        assert rows[0].get("lost", 0) == 0
        assert rows[0]["value"] > 0
    if part == "wire_bytes":
        assert 8 < rows[0]["value"] < 10, "eight bytes of each session, and the headers' share"


@pytest.mark.full
def test_scaling_page_has_the_figures_of_each_measured_part(tmp_path: Path) -> None:
    path = tmp_path / "scaling.json"
    argv = [sys.executable, "-m", "bench", "scaling", "--quick", "--json", str(path)]
    subprocess.run(argv, cwd=ROOT, check=True)
    rows = {row["what"]: row for row in result_file.read(path).rows}
    assert rows["join"]["partial"] or rows["join"]["known"] >= rows["join"]["sessions"]
    report.write(tmp_path, tmp_path)
    page = (tmp_path / scaling_page.PAGE).read_text()
    for what, columns in (
        ("join", scaling_page.CONTROL),
        (phases.JOIN, scaling_page.JOIN),
        (phases.LOAD, scaling_page.LOAD),
        (phases.LOSS, scaling_page.LOSS),
    ):
        assert rows[what].keys() >= set(columns.values())
        assert scaling_page.table([rows[what]], columns) in page


@pytest.mark.needs
def test_percentiles_are_actual_samples_or_none_without_samples() -> None:
    assert gossip_figures.percentiles([3.0, 1.0, 2.0]) == {
        "p50": 2.0, "p99": 3.0, "p999": 3.0, "max": 3.0,
    }  # fmt: skip
    thousand = [float(number) for number in range(1, 1001)]
    assert gossip_figures.percentiles(thousand) == {
        "p50": 500.0, "p99": 990.0, "p999": 999.0, "max": 1000.0,
    }  # fmt: skip
    assert set(gossip_figures.percentiles([]).values()) == {None}


@pytest.mark.needs
def test_unknown_benchmark_part_is_refused_by_name() -> None:
    with pytest.raises(SystemExit, match="no part 'speed'; the parts are apply, encode"):
        gossip.run(3, gossip_figures.QUICK, gossip.Options(["speed"]))


@pytest.mark.full
def test_interrupted_run_cleans_up_and_a_killed_run_is_cleaned_up_later() -> None:
    argv = [sys.executable, "-m", "bench", "forward"]
    for how in (signal.SIGTERM, signal.SIGKILL):
        process = subprocess.Popen(
            argv, cwd=ROOT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        wait_for(
            lambda pid=process.pid: len(stale_resources(pid)) >= 4, "namespaces, folder, cgroup"
        )
        process.send_signal(how)
        process.wait(WAIT_TIMEOUT_S)
        assert bool(stale_resources(process.pid)) == (how == signal.SIGKILL)
    with World("send"):
        assert stale_resources(process.pid) == []
