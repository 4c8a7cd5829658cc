# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `detach` command, which removes what a stopped or killed agent left attached."""

from __future__ import annotations

from pathlib import Path

import click

from pyxdp_gossip.agent.announce.stale_routes import still_announced
from pyxdp_gossip.agent.dataplane.detach import detach_all, detach_pinned
from pyxdp_gossip.cli.options import config_option
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.salvage import PINS, salvage
from pyxdp_gossip.errors import ConfigError, printable


@click.command()
@config_option
def detach_command(config: Path) -> None:
    """It removes the programs, their pins, the tc filter and the multicast membership. Announced
    VIPs stay announced, and the proxy keeps serving. Run it as root, in the agent's network
    namespace. It fails if the agent is still running.

    It also works if the configuration has errors, unless they make the pin folder ambiguous.
    """
    try:
        found = Config.load(config, with_keys=False)
    except ConfigError as error:
        found = salvage(config, PINS, error)
        removed = detach_pinned(found)
        warning = (
            f"pyxdp-gossip: only the pins in {found.dataplane.pins} were followed; to find any "
            f"other leftovers, correct this error and detach again: {error}"
        )
        click.echo(printable(warning), err=True)
    else:
        removed = detach_all(found)
    click.echo(f"removed: {', '.join(removed)}" if removed else "nothing was attached")
    if announced := still_announced(found):
        click.echo(announced)
