# SPDX-License-Identifier: BSD-2-Clause
"""Plays the situations and the combinations until a deadline, from a place that the commit selects.

Run it as `python -m tests.box.rotation --until SECONDS_SINCE_1970`. It writes no page.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from itertools import groupby
from typing import Final

import click

from pyxdp_gossip.popbox.interrupts import interruptible
from tests import rotation
from tests.box.combinations import links, play
from tests.box.combinations.covering import name_of, of_seed
from tests.box.known_red import KNOWN_RED
from tests.box.situations.catalogue.index import SITUATIONS
from tests.box.situations.runner import plays
from tests.box.situations.runner.plays import Result, is_red, verdict_of
from tools import environment

SEED: Final = 1  # That of the page. Another seed would have other names than KNOWN_RED.


def all_names() -> list[str]:
    """Returns the same names on any kernel, whether or not it has VLANs and bonds."""
    return [*SITUATIONS, *map(name_of, of_seed(SEED, list(links.STACKED)))]


def play_until(names: Sequence[str], jobs: int, until: float) -> Iterator[Result]:
    """Yields the results that are complete before the deadline."""
    with suppress(TimeoutError):
        for is_situation, group in groupby(names, SITUATIONS.__contains__):
            find = SITUATIONS.__getitem__ if is_situation else play.situation_of
            module = plays.STAGE if is_situation else play.__name__
            with closing(plays.run(list(map(find, group)), jobs, "with", module, until)) as results:
                yield from results


@click.command()
@click.option("--until", type=float, required=True, help="The deadline, in seconds since 1970.")
@click.option("--jobs", default=1, show_default=True, help="Situations to play in parallel.")
@interruptible()
def main(until: float, jobs: int) -> None:
    """Plays situations and combinations in rotation, each once. Needs root.

    The exit status is 1 if one is red or could not be played, unless known_red.py lists it.
    """
    names = rotation.rotated(all_names(), rotation.head())
    played, red = set(), []
    for name, result in play_until(names, jobs, until):
        played.add(name)
        line = f"{name}{' (known to be red)' * (name in KNOWN_RED)}: {verdict_of(result)}"
        click.echo(line)
        if is_red(result) and name not in KNOWN_RED:
            red.append(line)
    left = [name for name in names if name not in played]
    click.echo("\n  ".join([f"{len(left)} were left at the deadline", *left]))
    summary = f"{len(played)} of {len(names)} situations and combinations played"
    click.echo("\n  ".join([f"{summary}, {len(red)} newly red", *red]))
    sys.exit(bool(red))


if __name__ == "__main__":
    environment.isolate()
    main()
