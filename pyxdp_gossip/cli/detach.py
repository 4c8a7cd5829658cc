# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `detach` command, which removes what a stopped or killed agent left attached."""

from __future__ import annotations

from pathlib import Path

import click

from pyxdp_gossip.announce.stale_routes import still_announced
from pyxdp_gossip.cli.doctor.checks import load
from pyxdp_gossip.cli.options import config_option
from pyxdp_gossip.dataplane.detach import detach_all


@click.command()
@config_option
def detach_command(config: Path) -> None:
    """It removes the programs, their pins, the tc filter and the multicast membership. Announced
    VIPs stay announced, and the proxy keeps serving. Run it as root, in the agent's network
    namespace. It fails if the agent is still running.
    """
    found, _ = load(config)  # Unlike Config.load(), this works if the key file has been deleted.
    removed = detach_all(found)
    click.echo(f"removed: {', '.join(removed)}" if removed else "nothing was attached")
    if announced := still_announced(found):
        click.echo(announced)
