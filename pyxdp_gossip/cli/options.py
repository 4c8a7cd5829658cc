# SPDX-License-Identifier: BSD-2-Clause
"""Defines the options `--config` and `--json`, and the durations that several commands share."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import click

from pyxdp_gossip.cli.output_files import check_outputs
from pyxdp_gossip.errors import HostError

DEFAULT_CONFIG: Final = Path("/etc/pyxdp-gossip/pop.toml")
"""The path of the configuration that the systemd unit uses."""

CONFIG_VARIABLE: Final = "PYXDP_GOSSIP_CONFIG"
"""The environment variable that replaces the default of `--config`, as in a Kubernetes pod."""

config_option = click.option(
    "--config",
    type=click.Path(path_type=Path),
    default=DEFAULT_CONFIG,
    show_default=True,
    envvar=CONFIG_VARIABLE,
    show_envvar=True,
    help="The agent's configuration file.",
)


STDOUT: Final = Path("-")
UNITS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def json_file(path: Path | None) -> Path | None:
    """Returns the file that `--json` names, or None if it names none."""
    return None if path == STDOUT else path


def _check_json(_context: click.Context, _option: object, path: Path | None) -> Path | None:
    check_outputs(json_file(path))
    return path


json_option = click.option(
    "--json",
    "json_path",
    is_flag=False,
    flag_value=str(STDOUT),
    metavar="[FILE]",
    type=click.Path(path_type=Path),
    callback=_check_json,
    help="Print JSON instead of text, or write it to a file.",
)


def write_json(path: Path, value: Any) -> None:
    """Writes the value as JSON to the file, or to standard output if `path` is STDOUT.

    Raises:
        HostError: The file cannot be written.
    """
    text = json.dumps(value, indent=1)
    if path == STDOUT:
        click.echo(text)
        return
    try:
        path.write_text(f"{text}\n")
    except OSError as error:
        raise HostError(f"--json {path}: {error.strerror}; name another file") from None


def warn_ignored(options: Mapping[str, object], reason: str) -> None:
    """Prints a warning for each of these options whose value is true.

    The command still does what its other options ask for, so this is no usage error.
    """
    for name, is_given in options.items():
        if is_given:
            click.echo(f"warning: {name} is ignored, because {reason}", err=True)


def parse_duration(text: str) -> float:
    """Parses a duration like `90s`, `30m`, `24h` or `7d` into seconds. The default unit is `s`."""
    found = re.fullmatch(r"(\d{1,6})([smhd]?)", text)
    if not found:
        raise click.BadParameter(
            f"{text!r} is not a duration; expected a value like 90s, 30m, 24h or 7d"
        )
    return int(found[1]) * UNITS[found[2] or "s"]


class Duration(click.FloatRange):
    """A time within a range, given as any number of seconds or as for `parse_duration`."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Returns the time in seconds."""
        try:
            seconds = float(value)
        except ValueError:
            seconds = parse_duration(value)
        return super().convert(seconds, param, ctx)
