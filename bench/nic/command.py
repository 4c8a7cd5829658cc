# SPDX-License-Identifier: BSD-2-Clause
"""Defines `python -m bench nic PORT PORT`, and its rows."""

from __future__ import annotations

import os
import statistics
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final, NoReturn

import click
from rich import box
from rich.console import Console
from rich.markup import escape
from rich.table import Table

from bench.harness import machine, result_file
from bench.harness.result_file import Result, Row
from bench.nic import interrupts, refusals, rounds
from bench.nic.ports import NotRestoredError
from bench.nic.rounds import Effort, Measured
from bench.page.nic import BENCHMARK, COLUMNS, LINK, cells, display_name
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.popbox.commands import require_programs

NAME: Final = BENCHMARK
INTERRUPTED: Final = "interrupted; the ports are as they were"
LINK_NOTE: Final = (
    "(link): the link limits this rate, so no rate ratio with it compares the forwarders. "
    "Encapsulated frames are longer, and fewer of them fit."
)
DEFAULT: Final = Effort()
TABLE_COLUMNS_MIN: Final = 120
# The link or the sender is the limit if the returned frames reach this share of its rate.
BOUND_FROM: Final = 0.95


def _bound_by(result: Measured) -> str:
    returned = statistics.median(result.returned)
    if result.link_kpps and returned >= BOUND_FROM * result.link_kpps:
        return LINK
    if returned >= BOUND_FROM * statistics.median(result.offered):
        return "the sender"
    return "the forwarder, or the link"


def row(name: str, results: Mapping[str, Measured], driver: str, effort: Effort) -> Row:
    """Returns a forwarder's row, which compares it with testpmd or the plain C loop."""
    mine, peer_name = results[name], list(results)[-1]
    fixed = {"driver": driver, "forwarder": name, "entries": effort.sessions, "unit": "kpps"}
    if note := mine.failure or mine.missing:
        return {**fixed, "value": None, "ratio": None, "failed": bool(mine.failure), "note": note}
    peer = results[peer_name]
    figures = machine.alone(mine.returned)
    if peer is not mine and not (peer.failure or peer.missing):
        figures = machine.paired(mine.returned, peer_name, peer.returned)
        figures["theirs_cpu_samples"] = machine.rounded(peer.cpu_ns)
    offered = statistics.median(mine.offered)
    return {
        **fixed,
        "mode": mine.mode,
        **figures,
        "offered": round(offered, 2),
        "cpu_ns": round(statistics.median(mine.cpu_ns), 1),
        "cpu_samples": machine.rounded(mine.cpu_ns),
        "frames": mine.frames,
        "looped": mine.looped,
        "paced_sent": mine.paced_sent,
        "paced_lost": mine.paced_sent - mine.paced_returned,
        "own_tcp_arrives": mine.has_own_tcp,
        "rounds": effort.rounds,
        "bound_by": _bound_by(mine),
        "sender": mine.sender,
    }


def run(first: str, second: str, seed: int, effort: Effort) -> list[Row]:
    """Sends from the first port, forwards on the second one, and returns a row per forwarder.

    Raises:
        HostError: The benchmark cannot start on these ports.
        NotRestoredError: A port is not as it was before.
        KeyboardInterrupt: A signal has ended the benchmark. The ports are restored.
    """
    if os.geteuid():
        raise HostError("this benchmark needs root: run it with sudo")
    require_programs("ip", "tc", "ethtool", "nsenter")
    names = refusals.check(first, second)
    driver = netlink.link(names[1]).kind or "unknown"
    with interrupts.deferred():
        results = rounds.measure(names, seed, effort)
    return [row(name, results, driver, effort) for name in results]


def show(rows: list[Row]) -> None:
    """Prints the table, and a line for each forwarder that has no figures."""
    console = Console(width=max(Console().width, TABLE_COLUMNS_MIN), highlight=False)
    table = Table(*COLUMNS, box=box.SIMPLE, collapse_padding=True, pad_edge=False)
    for row in rows:
        if "note" not in row:
            table.add_row(*map(escape, cells(row)))
    console.print(table)
    for row in rows:
        if "note" in row:
            verdict = "FAILED" if row["failed"] else "cannot run"
            click.echo(f"{display_name(row['forwarder'])}: {verdict}: {row['note']}")
        elif row["bound_by"] == "the sender":
            click.echo(f"{display_name(row['forwarder'])}: the sender limits this rate")
    if any(measured.get("bound_by") == LINK for measured in rows):
        click.echo(LINK_NOTE)


def _exit(status: int, message: object) -> NoReturn:
    click.echo(str(message), err=True)
    raise SystemExit(status)


@click.command(NAME, short_help="Zero-copy and the other modes, on two ports with a cable.")
@click.argument("first", metavar="PORT")
@click.argument("second", metavar="PORT")
@click.option(
    "--json", "path", type=click.Path(path_type=Path, dir_okay=False),
    help="The file to write the result to.",
)  # fmt: skip
@click.option("--seed", default=1, show_default=True)
@click.option(
    "--rounds", "count", default=DEFAULT.rounds, type=click.IntRange(1), show_default=True
)
def command(first: str, second: str, path: Path | None, seed: int, count: int) -> None:
    """Measures forwarding on two spare ports that are cabled together.

    The first port sends, and the second one forwards. It compares the AF_XDP loop in zero-copy and
    in copy mode, the XDP program, three programs in Python, and testpmd, each on one
    queue. The ports are moved into namespaces, and restored at the end.

    Exit status: 0 done; 1 a check failed, or a signal ended the run; 2 could not start.
    """
    described = machine.describe()
    try:
        rows = run(first, second, seed, replace(DEFAULT, rounds=count))
    except (HostError, OSError) as error:
        _exit(2, error)
    except NotRestoredError as error:
        _exit(1, error)
    except KeyboardInterrupt:
        _exit(1, INTERRUPTED)
    show(rows)
    if path:
        line = f"python -m bench {NAME} {first} {second} --seed {seed} --rounds {count}"
        result_file.write(path, Result(NAME, described, line, seed, rows))
    if any(row.get("failed") for row in rows) or all("note" in row for row in rows):
        raise SystemExit(1)
