# SPDX-License-Identifier: BSD-2-Clause
"""Plays situations without and with agents, each play in a process of its own."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor, as_completed
from typing import Final

from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.row import Row
from tests.box.situations.runner.situation import Situation
from tools.paths import ROOT

STAGE: Final = "tests.box.situations.runner.stage"


class PlayError(Exception):
    """A situation could not be played. The message holds the error, and where it was raised."""


Result = tuple[str, Row | PlayError]


def play(module: str, name: str, how: str, timeout_s: float) -> Play:
    """Runs one play in its own process, because a process can have only one box."""
    argv = [sys.executable, "-m", module, name, how]
    try:
        done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, timeout=timeout_s)
    except subprocess.TimeoutExpired:
        raise PlayError(f"{how}: no end after {timeout_s} s") from None
    if done.returncode != 0:
        lines = done.stderr.splitlines() or ["no message"]
        place = next((one.strip() for one in reversed(lines) if one.startswith("  File ")), "")
        raise PlayError(f"{how}: {lines[-1]} {place}")
    return Play.from_json(json.loads(done.stdout))


def run(
    chosen: Sequence[Situation], jobs: int, how: str, module: str = STAGE
) -> Generator[Result, None, None]:
    """Yields each situation's name with its row or its error, as soon as it has finished.

    Args:
        jobs: The number of plays with agents to run in parallel. Most spend their time waiting, so
            as many plays without agents run beside them. CPU-bound plays (`is_busy`) run alone.
        how: The kind of play with agents, as a key of `stage.PLAYS`.
        module: The module that plays a situation by its name.
    """
    light = [one for one in chosen if not one.is_busy]
    light.sort(key=lambda one: (one.timeout_s, one.scheduled_s), reverse=True)
    with ThreadPoolExecutor(jobs) as baselines, ThreadPoolExecutor(jobs) as others:
        yield from compare(module, light, how, baselines, others)
    with ThreadPoolExecutor(1) as alone:
        yield from compare(module, [one for one in chosen if one.is_busy], how, alone, alone)


def compare(
    module: str, chosen: Sequence[Situation], how: str, baselines: Executor, others: Executor
) -> Iterator[Result]:
    """Plays situations without agents in `baselines`, and with agents in `others`."""
    without: dict[str, Future[Play]] = {}
    with_agents: dict[Future[Play], Situation] = {}
    try:
        for one in chosen:
            if (name := one.baseline or one.name) not in without:
                without[name] = baselines.submit(play, module, name, "without", one.timeout_s)
            with_agents[others.submit(play, module, one.name, how, one.timeout_s)] = one
        for job in as_completed(with_agents):
            one = with_agents.pop(job)
            try:
                baseline = without[one.baseline or one.name].result()
                yield one.name, Row.of(one, baseline, job.result())
            except PlayError as error:
                yield one.name, error
    finally:
        for job in (*without.values(), *with_agents):
            job.cancel()
