# SPDX-License-Identifier: BSD-2-Clause
"""The command line of the benchmarks.

`python -m bench NAME --json FILE [--seed N] [--pin CPUS]` runs one benchmark. The `compare` and
`report` commands read the result files.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
from rich.console import Console
from rich.table import Table

from bench.gossip import figures as gossip_figures
from bench.gossip import suite as gossip
from bench.harness import compare, machine, result_file
from bench.harness.result_file import Result, ResultError, Row, distinguishing_keys
from bench.host import busy, overhead
from bench.library import python
from bench.nic import command as nic
from bench.packet import xdp
from bench.page.cells import COLUMNS, PARTS, cells, name_of
from bench.scaling import suite as scaling
from bench.table import instructions, lookup, loop, sharing
from bench.veth import backlog, formats, forward, planes, sweep

BENCHMARKS: Final[dict[str, Callable[..., list[dict[str, Any]]]]] = {
    "backlog": backlog.run,
    "busy": busy.run,
    "formats": formats.run,
    "forward": forward.run,
    "gossip": lambda seed, **more: run_gossip(seed, **more),
    "instructions": instructions.run,
    "lookup": lookup.run,
    "loop": loop.run,
    "overhead": overhead.run,
    "planes": planes.run,
    "python": python.run,
    "scaling": scaling.run_command,
    "sharing": sharing.run,
    "sweep": sweep.run,
    "xdp": xdp.run,
}
HELP: Final = {
    "backlog": "The time of a frame in both planes and from Python, beside DPDK, on one core.",
    "busy": "Real agents for five minutes under many short connections, with default tables.",
    "formats": "Frames a second by each tunnel format, beside IP-in-IP.",
    "forward": "Frames a second and losses under a steady load, with one queue and with two.",
    "gossip": "Records, datagrams, delays, losses, deaths, joins and rest.",
    "instructions": "Instructions and cache lines of one stray, by callgrind.",
    "lookup": "One look-up in the session table, over its size and share of hits.",
    "loop": "The AF_XDP loop's own time for a stray, on rings in memory.",
    "overhead": "What we cost the host's own traffic, through nginx.",
    "planes": 'CPU time for each stray of the planes "xsk" and "xdp", at several rates.',
    "python": "AF_XDP packets a second from Python, beside a plain C loop over libxdp.",
    "scaling": "An agent among 10 to 200 hosts: its join, its load, and the loss of hosts.",
    "sharing": "A look-up beside a writer, beside another reader, and in a BPF map.",
    "sweep": "Frames a second of the AF_XDP loop by burst, busy polling and wake-ups.",
    "xdp": "One packet in the XDP program; strays beside a look-up in an LRU_HASH map.",
}
# The minimum width of a comparison table, in columns. Without a minimum, the table would get the
# console's narrow default width when the output goes to a file or a pipe.
COMPARISON_COLUMNS_MIN = 120
TABLE_COLUMNS_MAX = 100  # The maximum width of a benchmark's table, in columns.
FILE = click.Path(path_type=Path, dir_okay=False)


def wide_console() -> Console:
    """Returns a console that is wide enough for a comparison table."""
    return Console(width=max(Console().width, COMPARISON_COLUMNS_MIN))


def show(console: Console, rows: list[Row]) -> None:
    """Prints the rows as a table."""
    table = Table()
    for column in COLUMNS:
        is_word = column in ("what", "unit", "compared with")
        table.add_column(column, justify="left" if is_word else "right", overflow="fold")
    differing = [key for key in distinguishing_keys(rows) if key in PARTS] or PARTS[:3]
    for row in rows:
        table.add_row(*cells(name_of(row, differing), row))
    console.print(table)


@click.group()
def main() -> None:
    """Runs a benchmark, compares two runs, or writes bench/results/benchmarks.md."""


def command_of(name: str, options: dict[str, Any]) -> str:
    """Returns the command line that repeats this measurement."""
    words = [f"python -m bench {name}"]
    for key, value in options.items():
        if value is True:
            words.append(f"--{key.replace('_', '-')}")
        elif value:
            words.append(f"--{key} {value}")
    return " ".join(words)


def pin_to_cpus(pin: str) -> None:
    """Pins this process to a comma-separated list of CPUs."""
    try:
        os.sched_setaffinity(0, {int(cpu) for cpu in pin.split(",")})
    except (OSError, ValueError, OverflowError):
        raise click.BadParameter(
            f"{pin!r} names no CPUs of this machine", param_hint="--pin"
        ) from None


def benchmark(name: str) -> click.Command:
    """Builds the command that runs one benchmark."""

    def run(path: Path | None, seed: int, pin: str | None, **more: Any) -> None:
        # Handle SIGTERM like Ctrl-C, so that the benchmark cleans up.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        if pin:
            pin_to_cpus(pin)
        described = machine.describe()
        rows = BENCHMARKS[name](seed, **more)
        show(Console(width=min(Console().width, TABLE_COLUMNS_MAX)), rows)
        if path:
            command = command_of(name, {"seed": seed, "pin": pin, **more})
            result_file.write(path, Result(name, described, command, seed, rows))

    return click.Command(name, callback=run, params=parameters(name), help=HELP[name])


def parameters(name: str) -> list[click.Parameter]:
    """Returns the command-line options of a benchmark."""
    common: list[click.Parameter] = [
        click.Option(["--json", "path"], type=FILE, help="The file to write the result to."),
        click.Option(["--seed"], default=1, show_default=True),
        click.Option(["--pin"], help="CPUs to run on: 0 or 0,1."),
    ]
    if name == "scaling":
        return [*common, *scaling.OPTIONS]
    if name == "overhead":
        switch = click.Option(["--no-hand-off"], is_flag=True, help="Measure without `hand_off`.")
        return [*common, switch]
    if name != "gossip":
        return common
    return [
        *common,
        click.Option(["--only"], help="Run only these parts, such as apply,latency."),
        click.Option(["--quick"], is_flag=True, help="Use the smallest size, for a smoke test."),
        click.Option(
            ["--minutes"], type=float, help="How long to watch for hosts wrongly declared dead."
        ),
    ]


def run_gossip(
    seed: int, only: str | None, quick: bool, minutes: float | None
) -> list[dict[str, Any]]:
    """Runs the gossip benchmark with its extra options, and returns its rows."""
    options = gossip.Options(only.split(",") if only else (), minutes)
    return gossip.run(seed, gossip_figures.QUICK if quick else None, options)


for benchmark_name in BENCHMARKS:
    main.add_command(benchmark(benchmark_name))
main.add_command(nic.command)


def exit_with_status(work: Callable[[], bool]) -> None:
    """Runs `work`, then exits with status 1 if it returned True, and with 0 otherwise.

    A `ResultError`, such as an unreadable file, is printed as one line and gives status 2.
    """
    try:
        found = work()
    except ResultError as error:
        click.echo(str(error), err=True)
        raise SystemExit(2) from None
    raise SystemExit(1 if found else 0)


@main.command("compare")
@click.argument("old", metavar="A.json", type=FILE)
@click.argument("new", metavar="B.json", type=FILE)
@click.option(
    "--least",
    default=compare.CHANGE_MIN_PERCENT,
    show_default=True,
    help="Ignore differences below this percentage.",
)
def compare_command(old: Path, new: Path, least: float) -> None:
    """Reports whether run B is significantly slower than run A; if so, exits with status 1."""

    def work() -> bool:
        return compare.run(wide_console(), result_file.read(old), result_file.read(new), least)

    exit_with_status(work)


@main.command("report")
def report_command() -> None:
    """Writes bench/results/benchmarks.md and its plot from bench/results/*.json."""
    from bench.page import report

    def work() -> bool:
        click.echo(f"{report.write(report.RESULTS, report.DOCS)} is written")
        return False

    exit_with_status(work)


if __name__ == "__main__":
    main()
