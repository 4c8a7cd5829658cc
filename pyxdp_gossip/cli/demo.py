# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `demo` command, which compares a POP without and with pyxdp-gossip."""

import sys
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from pyxdp_gossip.cli.options import STDOUT, json_option, write_json
from pyxdp_gossip.cli.text_table import aligned
from pyxdp_gossip.errors import GossipError
from pyxdp_gossip.popbox.comparison import (
    DemoOptions,
    DemoResult,
    PhaseResult,
    run_demo,
)
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.interrupts import interruptible

GIVEN = ParameterSource.COMMANDLINE
STATUS_BAD = 1
STATUS_NOT_STARTED = 2
REWRITE = "\r\x1b[K"  # This escape sequence returns to the start of the line and erases it.


def _measures(phase: PhaseResult) -> dict[str, int | None]:
    """Returns the table's rows for one phase. None marks a measure that does not apply to it."""
    clients, observed, http3 = phase.clients, phase.observed, phase.http3
    restarts = phase.restarts
    has_kill, has_agents = phase.victim is not None, bool(phase.mode)
    return {
        "connections": clients.connections,
        "connections broken by ECMP changes": clients.broken,
        "connections lost on the killed host": clients.broken_owner_died if has_kill else None,
        "other connections broken by the kill": phase.broken_by_withdrawal if has_kill else None,
        "new connections during proxy restarts": restarts.opened if restarts else None,
        "failed connections during proxy restarts": restarts.failed if restarts else None,
        "HTTP/3 connections": http3.connections if http3 else None,
        "HTTP/3 connections broken by ECMP changes": http3.broken if http3 else None,
        "HTTP/3 connections lost on the killed host": http3.broken_owner_died if http3 else None,
        "other HTTP/3 connections broken by the kill": (
            http3.broken_by_withdrawal if http3 else None
        ),
        "connections kept by forwarding": phase.kept if has_agents else None,
        "connections with wrong bytes": clients.wrong_bytes,
        "strays forwarded": phase.strays_forwarded if has_agents else None,
        "packets sent to all hosts": phase.flooded if has_agents else None,
        "packets misdelivered": observed.misdelivered,
        "resets seen": observed.resets,
    }


def _cell(count: int | None) -> str:
    return "-" if count is None else f"{count:,}"


def result_table(result: DemoResult) -> list[str]:
    """Returns the lines of a table with one column per phase, at most 80 characters wide."""
    options = result.options
    done = "each rebooted once" if options.bgp else f"{options.changes} ECMP changes"
    title = f"{options.hosts} hosts with {options.proxy}, {done}"
    headings = " ", "without", f"with pyxdp-gossip ({result.gossip.mode})"
    without = _measures(result.baseline)
    rows = [
        (name, _cell(without[name]), _cell(count))
        for name, count in _measures(result.gossip).items()
        if count is not None
    ]
    return [f"{title}, seed {options.seed}", *aligned([headings, *rows])]


def verdict(result: DemoResult) -> str:
    """Returns one sentence that summarizes the phase with pyxdp-gossip."""
    gossip = result.gossip
    if result.good and result.options.bgp:
        return (
            "No connection broke with pyxdp-gossip while each host was rebooted; "
            f"{result.baseline.clients.broken} broke without."
        )
    if result.good:
        return (
            "No connection broke with pyxdp-gossip, apart from those of the killed host; "
            f"{result.baseline.clients.broken + result.baseline.broken_by_withdrawal} broke "
            "without."
        )
    http3 = gossip.http3
    over_http3 = f" and {http3.broken + http3.broken_by_withdrawal} over HTTP/3" if http3 else ""
    return (
        f"FAILED: with pyxdp-gossip {gossip.clients.broken + gossip.broken_by_withdrawal} "
        f"connections broke {gossip.clients.reasons}{over_http3}, {gossip.observed.misdelivered} "
        f"packets were misdelivered, {gossip.clients.wrong_bytes} connections got wrong bytes, "
        f"{gossip.restarts.refused if gossip.restarts else 0} new connections were refused."
    )


def http3_verdict(result: DemoResult) -> str:
    """Returns one sentence with the HTTP/3 result, or with the reason why it was not tested."""
    without, with_gossip = result.baseline.http3, result.gossip.http3
    if without is None or with_gossip is None:
        return "HTTP/3 was not tried: aioquic is not installed (pip install aioquic)."
    return (
        f"Of {with_gossip.connections} HTTP/3 connections, the changes broke {with_gossip.broken} "
        f"with pyxdp-gossip and {without.broken} without."
    )


def _run(options: DemoOptions) -> DemoResult:
    """Runs the demo, and shows its progress on standard error.

    A terminal gets a progress bar. Any other output, such as a log, gets one line per step.
    """

    def show(text: str, done: int, total: int) -> None:
        if sys.stderr.isatty():
            bar = "#" * (24 * done // total)
            click.echo(f"{REWRITE}[{bar:24}] {done}/{total} {text}", err=True, nl=False)
        else:
            click.echo(f"{done}/{total} {text}", err=True)

    try:
        return run_demo(options, show)
    finally:
        if sys.stderr.isatty():
            click.echo(REWRITE, err=True, nl=False)


@click.command("demo")
@click.option("--hosts", default=4, show_default=True, help="Number of hosts behind the router.")
@click.option("--connections", default=400, show_default=True, help="Number of client connections.")
@click.option("--changes", default=8, show_default=True, help="Number of ECMP changes in each run.")
@click.option("--seed", default=1, show_default=True, help="The same seed gives the same changes.")
@click.option(
    "--proxy", type=click.Choice(["nginx", "haproxy"]), default="nginx", show_default=True
)
@click.option("--ipv6", is_flag=True, help="Use IPv6 clients.")
@click.option(
    "--plane",
    type=click.Choice(["xsk", "xdp"]),
    default="xsk",
    show_default=True,
    help="Forward stray packets with AF_XDP sockets (xsk) or in the XDP program (xdp).",
)
@click.option(
    "--bgp",
    is_flag=True,
    help="Run BIRD on the router and the hosts, and reboot each host in turn instead of making "
    "random ECMP changes.",
)
@json_option
def demo_command(json_path: Path | None, **values: Any) -> None:
    """Run it as root. It builds a POP in network namespaces, and runs three steps, first without
    and then with pyxdp-gossip. Each proxy is restarted while clients connect. The router's next
    hops change while clients hold connections. Finally, a host is killed.

    Exit status 0: nothing broke with pyxdp-gossip, or the demo was interrupted.

    Exit status 1: something broke with pyxdp-gossip.

    Exit status 2: the demo could not run.
    """
    options = DemoOptions(**values)
    try:
        if options.bgp and click.get_current_context().get_parameter_source("changes") == GIVEN:
            raise BoxError("--changes cannot be combined with --bgp, which reboots each host once")
        if json_path is not None and not json_path.absolute().parent.is_dir():
            raise BoxError(f"--json {json_path}: the directory does not exist; create it first")
        with interruptible():
            result = _run(options)
        if json_path is not None:
            write_json(json_path, result.as_json())
    except (GossipError, OSError) as error:
        click.echo(f"pyxdp-gossip demo: {error}", err=True)
        sys.exit(STATUS_NOT_STARTED)
    except KeyboardInterrupt:
        click.echo("pyxdp-gossip demo: interrupted; the test POP has been removed", err=True)
        sys.exit(0)
    if json_path != STDOUT:
        lines = [*result_table(result), "", verdict(result)]
        click.echo("\n".join(lines if options.bgp else [*lines, http3_verdict(result)]))
    sys.exit(0 if result.good else STATUS_BAD)
