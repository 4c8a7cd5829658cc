# SPDX-License-Identifier: BSD-2-Clause
"""Simulates seeds, and prints how to replay each failure. Run it as `python -m tools.sim`."""

from __future__ import annotations

import gc
import json
import multiprocessing
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import click

from pyxdp_gossip.cli.options import STDOUT, Duration, json_option, write_json
from tools.sim.network import MS
from tools.sim.pop import Simulation
from tools.sim.run import Result, simulate

BAD_RESULT = 1
VIOLATIONS_SHOWN = 5  # At most this many violations are printed for each seed.


def simulate_many(
    hosts: int,
    seeds: range,
    *,
    seconds: float,
    calm: bool,
    jobs: int,
    unicast: bool = False,
    met: bool = False,
    on_tick: Callable[[Simulation], None] = lambda _pop: None,
) -> Iterator[Result]:
    """Simulates the seeds in `jobs` processes, and yields the results in the order of the seeds.

    Args:
        on_tick: Called every virtual millisecond, but only if `jobs` is 1.
    """
    work = partial(_run, hosts, seconds=seconds, calm=calm, unicast=unicast, met=met)
    if jobs == 1:
        yield from map(partial(work, watch=on_tick), seeds)
        return
    # gc.freeze() excludes a worker's imported modules, which are never freed, from garbage
    # collection. A collection then takes a sixth of the time. Only a forked worker has this
    # module's functions.
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("fork"), gc.freeze) as pool:
        yield from pool.map(work, seeds, chunksize=4)


def _run(hosts: int, seed: int, **options: Any) -> Result:
    """Simulates one seed. Collecting garbage only once, at the end, saves a tenth of the time."""
    gc.disable()
    try:
        return simulate(hosts, seed, **options)
    finally:
        gc.enable()
        gc.collect()


def replay_command(result: Result, calm: bool, unicast: bool = False, met: bool = False) -> str:
    """Returns the command line that reproduces a result."""
    flags = " --calm" * calm + " --unicast" * unicast + " --met" * met
    return (
        f"python -m tools.sim --hosts {result.hosts} --seed {result.seed} "
        f"--seconds {result.virtual_s:g}{flags}"
    )


@click.command()
@click.option(
    "--hosts", default=20, show_default=True, type=click.IntRange(1, 1000), help="Number of hosts."
)
@click.option("--seed", default=0, show_default=True, type=click.IntRange(0), help="Random seed.")
@click.option(
    "--seeds",
    default=1,
    show_default=True,
    type=click.IntRange(1),
    help="Number of seeds to run, starting at --seed.",
)
@click.option(
    "--seconds",
    default=4.0,
    show_default=True,
    type=Duration(4.0, 3600.0),
    help="Virtual duration of each run, such as 30 or 2m.",
)
@click.option(
    "--jobs",
    default=1,
    show_default=True,
    type=click.IntRange(1, 256),
    help="Number of parallel processes.",
)
@click.option("--calm", is_flag=True, help="Inject no faults.")
@click.option("--unicast", is_flag=True, help="Simulate a network without multicast.")
@click.option("--met", is_flag=True, help="Start with complete member lists on all hosts.")
@json_option
def main(
    hosts: int,
    seed: int,
    seeds: int,
    seconds: float,
    jobs: int,
    calm: bool,
    unicast: bool,
    met: bool,
    json_path: Path | None,
) -> None:
    """Simulates the gossip of a POP in virtual time, with faults, and checks its invariants.

    Exit status 1: an invariant was violated.
    """
    results: list[Result] = []
    bad = 0
    chosen = range(seed, seed + seeds)
    progress = ProgressLine(seeds, seconds)
    many = simulate_many(
        hosts,
        chosen,
        seconds=seconds,
        calm=calm,
        jobs=jobs,
        unicast=unicast,
        met=met,
        on_tick=progress.on_tick,
    )
    for result in many:
        progress.end_seed()
        if json_path or seeds == 1:
            results.append(result)
        if result.violations:
            bad += 1
            progress.clear()
            to_stderr = json_path == STDOUT
            click.echo(f"seed {result.seed}: {', '.join(result.faults)}", err=to_stderr)
            for line in result.violations[:VIOLATIONS_SHOWN]:
                click.echo(f"  {line}", err=to_stderr)
            click.echo(f"  replay: {replay_command(result, calm, unicast, met)}", err=to_stderr)
    progress.clear()
    if json_path:
        rows = [result.as_dict() for result in results]
        write_json(json_path, rows[0] if seeds == 1 else rows)
    if json_path != STDOUT:
        if seeds == 1 and not bad:
            click.echo(json.dumps(results[0].as_dict()))
        click.echo(f"{seeds} seeds of {hosts} hosts, {seconds:g} virtual seconds each: {bad} bad")
    sys.exit(BAD_RESULT if bad else 0)


REFRESH_INTERVAL_S = 0.25
REWRITE = "\r\x1b[K"  # This escape sequence returns to the start of the line and erases it.


class ProgressLine:
    """A progress line on standard error, so that the results can be redirected separately.

    Args:
        seeds: The number of seeds to simulate.
        seconds: The virtual duration of each seed.
    """

    def __init__(self, seeds: int, seconds: float) -> None:
        self._seeds = seeds
        self._seconds = seconds
        self._done = 0
        self._is_hidden = not sys.stderr.isatty()
        self._is_written = False
        self._next_at = 0.0

    def on_tick(self, pop: Simulation) -> None:
        """Shows the progress of the running simulation, if a refresh is due."""
        if self._is_due():
            hosts = pop.hosts.values()
            active = sum(host.core is not None and host.core.joined for host in hosts)
            self._write(
                f"{pop.now / MS / 1000:.2f} of {self._seconds:g} virtual seconds, "
                f"{pop.counts['steps']:,} events, {active} of {len(hosts)} hosts active"
            )

    def end_seed(self) -> None:
        """Counts one more finished seed."""
        self._done += 1
        if self._is_due():
            self._write("")

    def clear(self) -> None:
        """Erases the progress line before other output is printed."""
        if self._is_written:
            self._is_written = False
            print(REWRITE, end="", file=sys.stderr, flush=True)

    def _is_due(self) -> bool:
        return not self._is_hidden and time.monotonic() >= self._next_at

    def _write(self, text: str) -> None:
        self._next_at = time.monotonic() + REFRESH_INTERVAL_S
        self._is_written = True
        seeds = f"{self._done} of {self._seeds} seeds" if self._seeds > 1 else ""
        line = ", ".join(part for part in (seeds, text) if part)
        print(f"{REWRITE}{line}", end="", file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
