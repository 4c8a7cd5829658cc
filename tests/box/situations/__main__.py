# SPDX-License-Identifier: BSD-2-Clause
"""Runs failure scenarios ("situations") without and with agents, and compares the results.

Run it as `python -m tests.box.situations`. It prints a row as each situation ends, and a full run
also writes reliability.md. A "play" is one run of a situation in a new box. The
play without agents is the baseline for the play with agents.

* `catalogue/` lists the situations by subject, and its `index.py` joins them.
* `events/` holds the actions that situations are made of.
* `traffic/` holds the clients and servers that a play runs.
* `runner/` defines a situation, plays it, judges the two plays, and formats the results.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import click

from bench.harness import machine
from pyxdp_gossip.popbox.interrupts import interruptible
from tests.box.situations.catalogue.index import GROUPS, NOT_PLAYED, SITUATIONS
from tests.box.situations.runner.page import COMBINATIONS, PAGE, Table, page
from tests.box.situations.runner.plays import PlayError, longest_first, run
from tests.box.situations.runner.row import Row
from tests.box.situations.runner.situation import Situation
from tools import environment

NOT_YET: Final = "not played yet"
LINE: Final = "{:<60} {:>7} {:>16} {:>16}   {:>7} {:>16} {:>16}  {}"


def select(words: str) -> list[Situation]:
    """Returns the situations that a comma-separated list selects, or all if the list is empty.

    An item selects the situation with exactly that name, or else all whose names contain it. A name
    that has a comma can be given alone.
    """
    if words in SITUATIONS:
        return [SITUATIONS[words]]
    wanted = [word.strip() for word in words.split(",") if word.strip()]
    if not wanted:
        return list(SITUATIONS.values())
    found: set[str] = set()
    for word in wanted:
        named = {word} & SITUATIONS.keys() or {name for name in SITUATIONS if word in name}
        if not named:
            raise click.UsageError(f"no situation has {word!r} in its name; --list shows all")
        found |= named
    return [situation for name, situation in SITUATIONS.items() if name in found]


@dataclass(slots=True)
class Results:
    """The results of a run so far. `failures` maps a situation's name to why it has no row."""

    failures: dict[str, str]
    rows: dict[str, Row] = field(default_factory=dict)
    described: dict[str, Any] = field(default_factory=machine.describe)

    def add(self, name: str, result: Row | PlayError) -> None:
        """Records and prints one result."""
        if isinstance(result, Row):
            self.rows[name] = result
            del self.failures[name]
            cells = (*result.without.cells(), *result.with_agents.cells())
            click.echo(LINE.format(name, *cells, result.verdict))
        else:
            self.failures[name] = str(result)
            click.echo(f"{name}: could not be played {result}")

    def write_json(self, path: Path) -> None:
        everything = {
            "machine": self.described,
            "rows": [self.rows[name].as_json() for name in SITUATIONS if name in self.rows],
            "failures": self.failures,
            "not_played": NOT_PLAYED,
        }
        path.write_text(json.dumps(everything, indent=2) + "\n")


def write_page(table: Table, described: Mapping[str, Any]) -> None:
    """Writes the page, and keeps its section on the combinations."""
    old = PAGE.read_text() if PAGE.exists() else ""
    text = page(table, GROUPS, NOT_PLAYED, described)
    PAGE.write_text(text + "".join(old.partition(COMBINATIONS)[1:]))


@click.command()
@click.option("--only", default="", help="Comma-separated names, or parts of names.")
@click.option("--list", "is_list", is_flag=True, help="Show all situations, and play none.")
@click.option("--jobs", default=2, show_default=True, help="Situations to play in parallel.")
@click.option("--json", "json_file", type=click.Path(dir_okay=False, path_type=Path))
@click.option("--update", is_flag=True, help="Add the results of --only to the page.")
@click.option("--resume", is_flag=True, help="Play the situations that the page lacks.")
@click.option("--hand-off/--no-hand-off", default=True, help="Whether the agents have `hand_off`.")
@interruptible()
def main(
    only: str,
    is_list: bool,
    jobs: int,
    json_file: Path | None,
    update: bool,
    resume: bool,
    hand_off: bool,
) -> None:
    """Plays situations without and with agents. Needs root.

    The exit status is 1 if a row is red or could not be played, and 0 otherwise. A run of all
    situations with `hand_off` writes tests/box/situations/reliability.md after each row.
    """
    chosen = select(only)
    if is_list:
        for situation in chosen:
            click.echo(f"{situation.name}: {situation.sentence}")
        return
    if (update or resume) and not hand_off:
        raise click.UsageError("the page shows only plays with `hand_off`; remove --no-hand-off")
    writes_page = hand_off and (update or resume or len(chosen) == len(SITUATIONS))
    table = Table.parse(PAGE.read_text()) if update or resume else Table()
    if resume:
        chosen = [situation for situation in chosen if not table.has(situation.name)]
    if not hand_off:
        for situation in [situation for situation in chosen if situation.needs_hand_off]:
            click.echo(f"{situation.name}: left out, because it needs `hand_off`")
            chosen.remove(situation)
    results = Results({situation.name: NOT_YET for situation in chosen})
    click.echo(LINE.format("", "without", "", "", "with", "", "", ""))
    click.echo(LINE.format("situation", *("broken", "served", "notified") * 2, ""))
    with closing(
        run(longest_first(chosen), jobs, "with" if hand_off else "no-hand-off")
    ) as finished:
        for name, result in finished:
            results.add(name, result)
            if json_file is not None:
                results.write_json(json_file)
            if writes_page:
                table.add(SITUATIONS[name], result)
                write_page(table, results.described)
    red, failed = sum(row.is_red for row in results.rows.values()), len(results.failures)
    click.echo(f"{len(results.rows)} situations played, {red} red, {failed} without a result")
    sys.exit(1 if red or failed else 0)


if __name__ == "__main__":
    environment.isolate()
    main()
