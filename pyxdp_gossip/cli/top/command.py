# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `top` command, which shows a live view of the POP."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from pyxdp_gossip.api.client import find_socket
from pyxdp_gossip.cli.control import agent_options
from pyxdp_gossip.cli.options import Duration
from pyxdp_gossip.errors import HostError


@click.command()
@agent_options
@click.option(
    "--every",
    type=Duration(0.2, 60),
    default=2.0,
    show_default=True,
    help="Time between refreshes, such as 0.5 or 10s.",
)
def top_command(config: Path | None, socket: Path | None, every: float) -> None:
    """`q` quits. Run it as root. Members of the control socket's group see the agent's status, but
    no packet counters.
    """
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise HostError("top needs a terminal: in scripts, use `pyxdp-gossip status --json`")
    # These imports are deferred so that the other commands work without libxdp or curses.
    try:
        from pyxdp_gossip.cli.top.terminal import run
    except ImportError as error:
        raise HostError(f"Python lacks the curses module ({error}): use `status --watch`") from None
    from pyxdp_gossip.cli.top.sample import Sampler

    run(Sampler(find_socket(socket, config)), every)
