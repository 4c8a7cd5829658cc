# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `janitor` command, which the Helm chart runs."""

from __future__ import annotations

import asyncio
import signal
import sys

import click

from pyxdp_gossip.agent.kubernetes import janitor
from pyxdp_gossip.agent.kubernetes.mirror import API_ERRORS, connect, describe
from pyxdp_gossip.agent.log.handler import Log
from pyxdp_gossip.errors import HostError


@click.command()
@click.option(
    "--uninstall", is_flag=True, help="Delete the agents and their node labels, and exit."
)
@click.option("--hook", metavar="JOB", help="Do nothing unless Helm has created this Job.")
def janitor_command(uninstall: bool, hook: str | None) -> None:
    """The Helm chart runs this command in a separate pod."""
    # PID 1 of a container receives only the signals for which it has installed a handler.
    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1 if uninstall else 0))

    async def run() -> None:
        client = connect()
        if hook and not await janitor.is_created_by_helm(client, hook):
            click.echo(f"skipped, because the Job {hook} was not created by Helm")
        else:
            await (janitor.uninstall if uninstall else janitor.run)(client, Log())

    try:
        asyncio.run(run())
    except API_ERRORS as error:
        raise HostError(f"a request to the Kubernetes API failed: {describe(error)}") from None
