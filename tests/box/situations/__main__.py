# SPDX-License-Identifier: BSD-2-Clause
"""Runs failure scenarios ("situations") without and with agents, and compares the results.

Run it as `python -m tests.box.situations`. It prints a row as each situation ends, and a full run
also writes docs/measurements/reliability.md. A "play" is one run of a situation in a new box. The
play without agents is the baseline for the play with agents.

* `situation.py` defines a situation. The `of_*.py` files list them, and `catalogue.py` joins those.
* `events.py` and the `*_events.py` files hold the actions that situations are made of.
* `stage.py` runs one play, with the clients of `crowd.py` or `many.py`.
* `measured.py` holds the measurements, and `judge.py` compares those of two plays.
* `row.py` and `page.py` format the results.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Final

import click

from bench.harness import machine
from tests.box.situations.catalogue import GROUPS, NOT_PLAYED, SITUATIONS
from tests.box.situations.measured import Play
from tests.box.situations.page import PAGE, lines_of, page
from tests.box.situations.row import Row
from tests.box.situations.situation import Situation
from tools.paths import ROOT

PLAY_TIMEOUT_S: Final = 600
LINE: Final = "{:<60} {:>7} {:>16} {:>16}   {:>7} {:>16} {:>16}  {}"


class PlayError(Exception):
    """A situation could not be played. The message holds the last line of the error output."""


def play(name: str, how: str) -> Play:
    """Runs one play in its own process, because a process can have only one box."""
    argv = [sys.executable, "-m", "tests.box.situations.stage", name, how]
    try:
        done = subprocess.run(
            argv, cwd=ROOT, capture_output=True, text=True, timeout=PLAY_TIMEOUT_S
        )
    except subprocess.TimeoutExpired:
        raise PlayError(f"{how}: no end after {PLAY_TIMEOUT_S} s") from None
    if done.returncode != 0:
        raise PlayError(f"{how}: {(done.stderr.splitlines() or ['no message'])[-1]}")
    return Play.from_json(json.loads(done.stdout))


def compare(situation: Situation) -> Row:
    """Plays a situation without and then with agents, and compares the results."""
    return Row.of(situation, play(situation.name, "without"), play(situation.name, "with"))


def run(chosen: Sequence[Situation], jobs: int) -> Iterator[tuple[str, Row | PlayError]]:
    """Yields each situation's name with its row or its error, as soon as it has finished.

    Args:
        jobs: The number of situations to run in parallel. Most spend their time waiting. The
            CPU-bound ones (`is_busy`) run alone.
    """
    for workers, is_busy in ((jobs, False), (1, True)):
        with ThreadPoolExecutor(workers) as pool:
            plays = {
                pool.submit(compare, one): one.name for one in chosen if one.is_busy == is_busy
            }
            try:
                for job in as_completed(plays):
                    error = job.exception()
                    if error is not None and not isinstance(error, PlayError):
                        raise error
                    yield plays[job], error or job.result()
            except BaseException:
                pool.shutdown(wait=False, cancel_futures=True)
                raise


def select(words: str) -> list[Situation]:
    """Returns the situations that a comma-separated list selects, or all if the list is empty.

    An item selects the situation with exactly that name, or else all whose names contain it.
    """
    wanted = [word.strip() for word in words.split(",") if word.strip()]
    if not wanted:
        return list(SITUATIONS.values())
    found: set[str] = set()
    for word in wanted:
        named = {word} & SITUATIONS.keys() or {name for name in SITUATIONS if word in name}
        if not named:
            raise click.UsageError(f"no situation has {word!r} in its name; --list shows all")
        found |= named
    return [one for name, one in SITUATIONS.items() if name in found]


@click.command()
@click.option("--only", default="", help="Comma-separated names, or parts of names.")
@click.option("--list", "is_list", is_flag=True, help="Show all situations, and play none.")
@click.option("--jobs", default=2, show_default=True, help="Situations to play in parallel.")
@click.option("--json", "json_file", type=click.Path(dir_okay=False, path_type=Path))
@click.option("--update", is_flag=True, help="Update the page's rows for --only.")
def main(only: str, is_list: bool, jobs: int, json_file: Path | None, update: bool) -> None:
    """Plays situations without and with agents. Needs root.

    The exit status is 1 if a row is red or could not be played, and 0 otherwise. A run of all
    situations writes docs/measurements/reliability.md.
    """
    chosen = select(only)
    if is_list:
        for one in chosen:
            click.echo(f"{one.name}: {one.sentence}")
        return
    described = machine.describe()
    click.echo(LINE.format("", "without", "", "", "with", "", "", ""))
    click.echo(LINE.format("situation", *("broken", "served", "notified") * 2, ""))
    rows: dict[str, Row] = {}
    failures: dict[str, str] = {}
    for name, result in run(chosen, jobs):
        if isinstance(result, Row):
            rows[name] = result
            cells = (*result.without.cells(), *result.with_agents.cells())
            click.echo(LINE.format(name, *cells, result.verdict))
        else:
            failures[name] = str(result)
            click.echo(f"{name}: could not be played {result}")
    in_order = [rows[name] for name in SITUATIONS if name in rows]
    if json_file is not None:
        everything = {
            "machine": described,
            "rows": [row.as_json() for row in in_order],
            "failures": failures,
            "not_played": NOT_PLAYED,
        }
        json_file.write_text(json.dumps(everything, indent=2) + "\n")
    if update or len(chosen) == len(SITUATIONS):
        earlier = lines_of(PAGE.read_text()) if update else {}
        PAGE.write_text(page(rows, GROUPS, failures, NOT_PLAYED, described, earlier))
    red = sum(row.is_red for row in in_order)
    click.echo(f"{len(in_order)} situations played, {red} red, {len(failures)} without a result")
    sys.exit(1 if red or failures else 0)


if __name__ == "__main__":
    main()
