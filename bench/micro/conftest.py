# SPDX-License-Identifier: BSD-2-Clause
"""Converts the results of pytest-benchmark to the result format of the other benchmarks."""

from __future__ import annotations

from collections.abc import Callable
from timeit import Timer
from typing import Any, Final

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from bench.harness import machine, result_file
from bench.harness.result_file import Result, Row

COMMAND: Final = "pytest bench/micro --benchmark-json=micro.json"
SEED: Final = 1
# The reference workload (`machine.yardstick`) runs this many times before and after a benchmark.
YARDSTICK_RUNS: Final = 10
NS_PER_S: Final = 1e9
DESCRIBED: Final = pytest.StashKey[dict[str, Any]]()
PAIRED_ROUNDS, ROUND_S = 41, 0.005

Timed = Callable[..., None]


@pytest.fixture
def timed(benchmark: BenchmarkFixture) -> Timed:
    """Returns `timed(group, call, items, unit)`, which measures a call that handles `items` items.

    The option `case` labels the row as our code or as a lower bound. The option `before` is a
    function that runs untimed before each call, and returns the arguments for `call`.
    """

    def run(
        group: str,
        call: Callable[..., Any],
        items: int,
        unit: str,
        *,
        case: str = "ours",
        before: Callable[[], tuple[Any, ...]] | None = None,
        rounds: int = 1000,
    ) -> None:
        benchmark.group = group
        yardsticks = [machine.yardstick() for _ in range(YARDSTICK_RUNS)]
        benchmark.extra_info.update(items=items, unit=unit, case=case, yardstick=yardsticks)
        if before is None:
            benchmark(call)
        else:
            benchmark.pedantic(  # type: ignore[no-untyped-call]
                call, setup=lambda: (before(), {}), rounds=rounds
            )
        yardsticks += [machine.yardstick() for _ in range(YARDSTICK_RUNS)]

    return run


@pytest.fixture
def paired(benchmark: BenchmarkFixture) -> Timed:
    """Returns `paired(what, ours, peer, theirs)`, which measures two calls in alternating rounds.

    The options `items` and `unit` are the number and the name of the things that each call handles.
    """

    def run(
        what: str,
        ours: Callable[[], Any],
        peer: str,
        theirs: Callable[[], Any],
        *,
        items: int = 1,
        unit: str = "call",
    ) -> None:
        our_calls, their_calls = _calls_per_round(ours), _calls_per_round(theirs)
        their_ns: list[float] = []

        def time_theirs() -> None:
            their_ns.append(Timer(theirs).timeit(their_calls) * NS_PER_S / their_calls / items)

        benchmark.group = what
        benchmark.extra_info.update(items=our_calls * items, unit=unit, peer=peer, theirs=their_ns)
        timer = Timer(ours)
        benchmark.pedantic(  # type: ignore[no-untyped-call]
            lambda: timer.timeit(our_calls), setup=time_theirs, rounds=PAIRED_ROUNDS
        )

    return run


def _calls_per_round(call: Callable[[], Any]) -> int:
    """Warms a call up, and returns how often it must be repeated to last ROUND_S."""
    calls = 1
    call()
    while Timer(call).timeit(calls) < ROUND_S:
        calls *= 2
    return calls


def pytest_sessionstart(session: pytest.Session) -> None:
    """Describes the machine before the benchmarks raise its load."""
    session.config.stash[DESCRIBED] = machine.describe()


def row(measured: dict[str, Any]) -> Row:
    """Converts one benchmark in the output of pytest-benchmark to a row."""
    info = measured["extra_info"]
    scale = NS_PER_S / info["items"]
    samples = [sample * scale for sample in measured["stats"]["data"]]
    named = {"what": measured["group"], "unit": f"ns per {info['unit']}", "rounds": len(samples)}
    if "peer" in info:
        return named | machine.paired(samples, info["peer"], info["theirs"])
    return {
        **named,
        "case": info["case"],
        **machine.summary(result_file.block_medians(samples)),
        "yardstick": machine.rounded(info["yardstick"]),
    }


def pytest_benchmark_update_json(config: pytest.Config, output_json: dict[str, Any]) -> None:
    """Replaces the default output, which would contain the host name and every round."""
    rows = sorted(map(row, output_json["benchmarks"]), key=lambda row: str(row["what"]))
    result = Result("micro", config.stash[DESCRIBED], COMMAND, SEED, rows)
    output_json.clear()
    output_json.update(result_file.as_dict(result))
