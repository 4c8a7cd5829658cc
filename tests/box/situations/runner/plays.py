# SPDX-License-Identifier: BSD-2-Clause
"""Plays situations without and with agents, each play in a process of its own."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor, as_completed
from contextlib import suppress
from itertools import groupby
from subprocess import PIPE, Popen, TimeoutExpired
from threading import Event
from typing import Final

from pyxdp_gossip.popbox.interrupts import terminate
from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.row import Row
from tests.box.situations.runner.situation import Situation
from tools.paths import ROOT

STAGE: Final = "tests.box.situations.runner.stage"
POLL_S: Final = 0.5


class PlayError(Exception):
    """A situation could not be played. The message holds the error, and where it was raised."""


Result = tuple[str, Row | PlayError]


def is_red(result: Row | PlayError) -> bool:
    return isinstance(result, PlayError) or result.is_red


def verdict_of(result: Row | PlayError) -> str:
    return result.verdict if isinstance(result, Row) else f"could not be played {result}"


def play(module: str, name: str, how: str, timeout_s: float, stop: Event) -> Play:
    """Runs one play in its own process, because a process can have only one box.

    After the timeout, or once `stop` is set, the play is terminated and its box is removed.
    """
    argv, deadline = [sys.executable, "-m", module, name, how], time.monotonic() + timeout_s
    with Popen(argv, cwd=ROOT, stdout=PIPE, stderr=PIPE, text=True) as child:
        while not stop.is_set() and time.monotonic() < deadline:
            with suppress(TimeoutExpired):
                output, errors = child.communicate(timeout=POLL_S)
                break
        else:
            terminate(child)
            raise PlayError(f"{how}: no end after {timeout_s} s")
    if child.returncode != 0:
        lines = errors.splitlines() or ["no message"]
        place = next((line.strip() for line in reversed(lines) if line.startswith("  File ")), "")
        # The message may be published on the page, so its paths are relative to the checkout.
        raise PlayError(f"{how}: {lines[-1]} {place}".replace(f"{ROOT}/", ""))
    return Play.from_json(json.loads(output))


def longest_first(chosen: Iterable[Situation]) -> list[Situation]:
    """Returns the situations in the order in which all of them end soonest."""
    return sorted(chosen, key=lambda each: (each.is_busy, -each.timeout_s, -each.scheduled_s))


def run(
    chosen: Sequence[Situation],
    jobs: int,
    how: str,
    module: str = STAGE,
    until: float | None = None,
) -> Generator[Result, None, None]:
    """Yields each situation's name with its row or its error, as soon as it has finished.

    Closing the generator terminates the plays that still run, and waits for their clean-up.

    Args:
        jobs: The number of plays with agents to run in parallel. Most spend their time waiting, so
            as many plays without agents run beside them. CPU-bound plays (`is_busy`) run alone.
        how: The kind of play with agents, as a key of `stage.PLAYS`.
        module: The module that plays a situation by its name.
        until: A deadline, in seconds since 1970.

    Raises:
        TimeoutError: The deadline has passed, and the plays were terminated.
    """
    for is_busy, group in groupby(chosen, lambda situation: situation.is_busy):
        with (
            ThreadPoolExecutor(1 if is_busy else jobs) as baselines,
            ThreadPoolExecutor(jobs) as others,
        ):
            yield from compare(
                module, group, how, baselines, baselines if is_busy else others, until
            )


def compare(
    module: str,
    chosen: Iterable[Situation],
    how: str,
    baselines: Executor,
    others: Executor,
    until: float | None,
) -> Iterator[Result]:
    """Plays situations without agents in `baselines`, and with agents in `others`."""

    def left_s() -> float | None:
        return None if until is None else until - time.time()

    without: dict[str, Future[Play]] = {}
    with_agents: dict[Future[Play], Situation] = {}
    stop = Event()
    try:
        for situation in chosen:
            if (name := situation.baseline or situation.name) not in without:
                without[name] = baselines.submit(
                    play, module, name, "without", situation.timeout_s, stop
                )
            job = others.submit(play, module, situation.name, how, situation.timeout_s, stop)
            with_agents[job] = situation
        for job in as_completed(with_agents, left_s()):
            situation = with_agents.pop(job)
            try:
                baseline = without[situation.baseline or situation.name].result(left_s())
                yield situation.name, Row.of(situation, baseline, job.result())
            except PlayError as error:
                yield situation.name, error
    finally:
        for job in (*without.values(), *with_agents):
            job.cancel()
        stop.set()
