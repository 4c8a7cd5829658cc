# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `doctor` command, which prints this host's problems and their remedies."""

from __future__ import annotations

import os
import sys
from collections import Counter
from dataclasses import asdict
from pathlib import Path

import click

from pyxdp_gossip.cli.doctor.checks import build_context, examine
from pyxdp_gossip.cli.options import (
    CONFIG_VARIABLE,
    DEFAULT_CONFIG,
    STDOUT,
    json_file,
    json_option,
    write_json,
)
from pyxdp_gossip.cli.output_files import check_outputs
from pyxdp_gossip.errors import format_count, printable_line

FILE = click.Path(path_type=Path)
NO_CONFIG = (
    f"{DEFAULT_CONFIG} was not found, so the interface, the services and the other hosts are not "
    "checked; use --config"
)


@click.command()
@click.option(
    "--config",
    type=FILE,
    envvar=CONFIG_VARIABLE,
    show_envvar=True,
    help=f"The agent's configuration. Without --interface, the default is {DEFAULT_CONFIG}. "
    "The agent need not be running.",
)
@click.option("--interface", help="Check this interface instead of the configured interface.")
@json_option
def doctor_command(config: Path | None, interface: str | None, json_path: Path | None) -> None:
    """Each check prints ok, warning or problem. Nothing is changed or attached.

    The findings apply to the user, network namespace, cgroup and mounts with which it runs, so run
    it as the agent runs. The state of the other hosts comes from the local agent. If none runs,
    they are queried for at most two seconds, without joining the POP.

    A missing listener is a problem if the agent has stopped while the host was in service, and
    otherwise a warning.

    Exit status 1: there is a problem. Exit status 2: the configuration is invalid.
    """
    if config is None and interface is None and os.path.lexists(DEFAULT_CONFIG):
        config = DEFAULT_CONFIG
    check_outputs(json_file(json_path), config=config)
    context = build_context(config, interface)
    findings = examine(context)
    states = Counter(finding.state for finding in findings)
    worst = next(name for name in ("problem", "warning", "ok") if states[name])
    if json_path != STDOUT:
        if config is None and interface is None:
            click.echo(NO_CONFIG)
        for finding in findings:
            click.echo(printable_line(str(finding)))
        click.echo(", ".join(format_count(states[name], name) for name in ("problem", "warning")))
    if json_path:
        report = {
            "status": worst,
            "findings": [asdict(finding) for finding in findings],
            **context.features.as_dict(),
        }
        write_json(json_path, report)
    if worst == "problem":
        sys.exit(1)
