# SPDX-License-Identifier: BSD-2-Clause
"""Tests how repeats become a figure and how the machine is described, and runs micro-benchmarks."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from bench import __main__ as command
from bench.harness import machine, result_file
from tools.paths import ROOT


def fake_measurement(values: Iterable[float]) -> tuple[Callable[[], float], list[float]]:
    """Returns a fake measurement that yields `values`, and the list of values used so far."""
    left, used = iter(values), []

    def measure() -> float:
        used.append(next(left))
        return used[-1]

    return measure, used


def test_stable_figure_is_measured_only_as_often_as_requested() -> None:
    measure, used = fake_measurement([99.0, *range(100, 200)])
    figure = machine.repeat(measure, 5)
    yards = figure.pop("yardstick")
    assert len(yards) == 5
    assert min(yards) > 0
    assert figure == {
        "value": 102.0,
        "min": 100,
        "max": 104,
        "spread_percent": 2.0,
        "is_steady": True,
        "samples": [100, 101, 102, 103, 104],
    }
    assert len(used) == 6, "the first is thrown away"


def test_unstable_figure_is_repeated_until_it_is_stable() -> None:
    measure, used = fake_measurement([0.0, 5.0, 10.0, 15.0, 10.0, 20.0, *[10.0] * 100])
    figure = machine.repeat(measure, 5)
    assert figure["is_steady"]
    assert 6 < len(used) < 1 + 5 * machine.REPEAT_FACTOR_MAX
    assert figure["samples"] == used[1:]
    assert (figure["value"], figure["min"], figure["max"]) == (10, 5, 20)


def test_figure_that_never_stabilises_is_marked_after_a_limit() -> None:
    measure, used = fake_measurement(float(number) for number in range(1, 1000))
    figure = machine.repeat(measure, 3)
    assert len(used) == 1 + 3 * machine.REPEAT_FACTOR_MAX
    assert figure["is_steady"] is False
    assert figure["spread_percent"] > machine.STEADY_PERCENT


def test_too_few_samples_are_never_stable() -> None:
    assert not machine.is_steady([1.0] * (machine.STEADY_SAMPLES_MIN - 1))
    assert machine.is_steady([1.0] * machine.STEADY_SAMPLES_MIN)
    assert machine.spread_percent([7.0]) == 0
    assert machine.spread_percent([0.0, 0.0, 0.0]) == 0


def test_the_machine_and_the_build_are_described() -> None:
    description = machine.describe()
    assert json.loads(json.dumps(description)) == description
    assert description["load_at_start"] >= 0
    assert 0 <= description["idle_share"] <= 1
    assert set(description["huge_pages"]) == {"enabled", "shmem_enabled"}
    assert " -O" in description["compiler"], "the flags of the extension that is loaded"
    assert {"cpu", "cpu_flags", "cores", "cpus", "memory_gib", "kernel", "python", "source"} < set(
        description
    )


@pytest.mark.parametrize(
    ("module", "expected"),
    [
        (b"\0GNU C11 12.2.0 -O2 -flto\0GCC: (Debian 12) 12.2.0\0", "GNU C11 12.2.0 -O2 -flto"),
        (b"\0GNU C17 13.1 -march=x86-64-v3 -O3\0", "GNU C17 13.1 -march=x86-64-v3 -O3"),
        (b"\0GCC: (Debian 12.2.0-14) 12.2.0\0", "GCC: (Debian 12.2.0-14) 12.2.0"),
        (b"\0Debian clang version 14.0.6\0", "clang version 14.0.6"),
        (b"\x7fELF stripped", "unknown"),
    ],
)  # fmt: skip
def test_compiler_is_read_from_the_object_file(module: bytes, expected: str) -> None:
    assert machine.built_by(module) == expected


def test_result_file_records_its_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rows: list[dict[str, Any]] = [{"what": "it", "value": 1.5, "samples": [1.5], "unit": "ns"}]
    monkeypatch.setitem(command.BENCHMARKS, "xdp", lambda seed: rows)
    path = tmp_path / "new" / "xdp.json"
    ran = CliRunner().invoke(command.main, ["xdp", "--seed", "7", "--json", str(path)])
    assert ran.exit_code == 0
    assert "samples" not in ran.output
    result = result_file.read(path)
    assert (result.name, result.seed, result.rows) == ("xdp", 7, rows)
    assert result.command == "python -m bench xdp --seed 7"
    assert "load_at_start" in result.machine


def test_gossip_options_appear_in_the_recorded_command() -> None:
    options = {"seed": 1, "pin": None, "only": "apply,join", "quick": True, "minutes": None}
    made = command.command_of("gossip", options)
    assert made == "python -m bench gossip --seed 1 --only apply,join --quick"


def test_invalid_cpu_list_is_refused() -> None:
    for pin in ("x", "0,", "99999", "-1", "9" * 50):
        ran = CliRunner().invoke(command.main, ["xdp", f"--pin={pin}"])
        assert ran.exit_code == 2
        assert "names no CPUs of this machine" in ran.output


def test_block_medians_reduce_the_number_of_samples() -> None:
    many = [float(number) for number in range(1000)]
    few = result_file.block_medians(many, 10)
    assert few == [49.5 + 100 * number for number in range(10)]
    assert result_file.block_medians(few, 10) == few
    assert len(result_file.block_medians(many[:53], 50)) == 50


def run_micro(*argv: str) -> None:
    """Runs micro-benchmarks, and checks that none of them fails or is skipped."""
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:xdist"]
    # Without this, the child process would inherit the variables of a pytest-xdist worker.
    alone = {name: value for name, value in os.environ.items() if "XDIST" not in name}
    done = subprocess.run(
        [*command, *argv], cwd=ROOT, env=alone, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout
    assert "skipped" not in done.stdout


@pytest.mark.full
@pytest.mark.needs("namespaces", "btf", "cgroups")
def test_all_micro_benchmarks_run() -> None:
    run_micro("bench/micro", "--benchmark-disable")


@pytest.mark.full
def test_micro_benchmarks_write_a_result_file(tmp_path: Path) -> None:
    path = tmp_path / "micro.json"
    run_micro(
        "bench/micro/test_datagrams.py", "-k", "decode", f"--benchmark-json={path}",
        "--benchmark-min-rounds=5", "--benchmark-max-time=0.000001",
    )  # fmt: skip
    result = result_file.read(path)
    assert result.name == "micro"
    assert [(row["what"], row["case"], row["unit"]) for row in result.rows] == [
        ("datagram decoded", "ours", "ns per datagram"),
        ("datagram decoded", "floor: its bytes copied", "ns per datagram"),
    ]
    for row in result.rows:
        assert 0 < row["min"] <= row["value"] <= row["max"]
        assert 5 <= len(row["samples"]) <= result_file.SAMPLES_MAX
        assert len(row["yardstick"]) == 20
