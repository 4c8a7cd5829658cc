# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `export` command, which serves this host's metrics to Prometheus."""

from __future__ import annotations

import signal
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import click

from pyxdp_gossip.addresses import format_endpoint
from pyxdp_gossip.api.client import TIMEOUT_S, read_status
from pyxdp_gossip.cli import hardening
from pyxdp_gossip.cli.options import config_option
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.salvage import LISTEN, PINS, SOCKET, salvage
from pyxdp_gossip.errors import ConfigError, HostError, printable
from pyxdp_gossip.release import VERSION

DEFAULT_LISTEN: Final = (ip_address("127.0.0.1"), 9469)
STOP_SIGNALS: Final = frozenset((signal.SIGINT, signal.SIGTERM, signal.SIGHUP))


@click.command()
@config_option
def export_command(config: Path) -> None:
    """Run it as root. It listens on `[metrics] listen`, by default 127.0.0.1:9469. It reads the
    counters from the pinned maps, so they are available even if the agent is not running.

    It also starts if the configuration has errors, unless they concern its address, the pin folder
    or the control socket.
    """
    # Block the signals before any thread starts, so that all threads inherit the mask. Also, PID 1
    # of a container receives only the signals that it handles or blocks: see pid_namespaces(7).
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    hardening.disable_core_dumps()  # A core dump would contain the cookies in the pinned maps.
    # These imports are deferred so that the other commands work without libxdp.
    from pyxdp_gossip.agent.dataplane.live_tables import read_live_outcomes, read_statistics
    from pyxdp_gossip.cli.export.collector import HostCollector
    from pyxdp_gossip.cli.export.server import MetricsServer

    loaded = _load(config)
    address, port = loaded.metrics_listen or DEFAULT_LISTEN
    collector = HostCollector(
        VERSION,
        lambda: read_statistics(loaded.dataplane.pins),
        lambda: read_live_outcomes(loaded.dataplane.pins),
        lambda timeout_s: read_status(loaded.control_socket, min(timeout_s, TIMEOUT_S)),
    )
    try:
        server = MetricsServer(address, port, collector)
    except OSError as error:
        raise HostError(
            f"cannot listen on {address} port {port}: {error.strerror}; change [metrics] listen"
        ) from None
    click.echo(f"http://{format_endpoint(address, port)}/metrics", err=True)
    try:
        signal.sigwait(STOP_SIGNALS)
    finally:
        server.close()


def _load(path: Path) -> Config:
    """Returns the configuration, or only the exporter's three settings if the file has errors."""
    try:
        return Config.load(path, with_keys=False)
    except ConfigError as error:
        config = replace(
            salvage(path, PINS, error),
            control_socket=salvage(path, SOCKET, error).control_socket,
            metrics_listen=salvage(path, LISTEN, error).metrics_listen,
        )
        click.echo(printable(f"warning: the configuration has an error: {error}"), err=True)
        return config
