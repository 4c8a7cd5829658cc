# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `history` command, which shows what all hosts recorded about a client."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import click

from pyxdp_gossip.agent.history.timeline import format_timeline
from pyxdp_gossip.api.client import client_fields, find_socket, send_request
from pyxdp_gossip.cli.control import agent_options, as_json, show
from pyxdp_gossip.cli.options import UNITS, parse_duration
from pyxdp_gossip.cli.status_view import local_time


def parse_time(words: str) -> datetime:
    """Parses a time of day, a date with a time, or an age.

    `14:00` means the most recent 14:00, and `2026-05-17 14:00` is an absolute time. `30m`, `2h` and
    `3d` mean that many minutes, hours or days ago.
    """
    now, text = datetime.now(), words.strip()
    is_time_of_day = re.fullmatch(r"\d{1,2}:\d\d(:\d\d)?", text) is not None
    if is_time_of_day:
        text = f"{now:%F} {text.zfill(8 if text.count(':') == 2 else 5)}"
    try:
        if text[-1:] in UNITS:  # A bare number such as 1400 may be meant as a time of day.
            return now - timedelta(seconds=parse_duration(text))
        moment = datetime.fromisoformat(text).astimezone().replace(tzinfo=None)
    except (ValueError, OverflowError, click.BadParameter):
        forms = "14:00, 2026-05-17 14:00 or 30m"
        raise click.BadParameter(f"{words!r} is not a valid time; examples: {forms}") from None
    return moment - timedelta(days=1) if is_time_of_day and moment > now else moment


@click.command()
@click.argument("client", metavar="IP[:PORT]")
@click.option(
    "--since",
    type=parse_time,
    metavar="TIME",
    help="Show events since this time: 14:00, 2026-05-17 14:00 or 30m (30 minutes ago).",
)
@agent_options
@as_json
def history_command(
    client: str, since: datetime | None, config: Path | None, socket: Path | None, as_json: bool
) -> None:
    """The agent collects the client's history from all hosts. For each connection, the output shows
    which hosts forwarded its packets, how it ended, and the cause of any reset. Connections that
    were never forwarded and closed normally are not recorded. The exit status is 1 if nothing is
    recorded for the client.
    """
    address, port = client_fields(client)
    since_s = since.timestamp() if since else 0
    found = send_request(
        find_socket(socket, config), "history", client=address, port=port, since=since_s
    )
    lines = format_timeline(found, format_time)
    if not lines:
        hint = "run `pyxdp-gossip owner` to see which host has its open sessions"
        lines = [f"no events are recorded for {client}; {hint}", ""]
    show(found, "\n".join([*lines, *coverage_lines(found, since_s)]), as_json)
    sys.exit(
        0 if any("client" in event for host in found["hosts"] for event in host["events"]) else 1
    )


def format_time(seconds: float) -> str:
    """Formats a Unix time in this machine's time zone, with milliseconds."""
    return local_time(seconds, "%F %T.%f")[:-3]


def coverage_lines(found: Mapping[str, Any], since_s: float) -> list[str]:
    """Returns one line per host, which states when its history begins or that it did not reply."""
    lines = [
        f"the history of host {host['host']} begins at {local_time(host['begins'])}"
        + (", which is later than --since" if 0 < since_s < host["begins"] else "")
        for host in found["hosts"]
    ]
    return lines + [
        f"host {host} did not reply, so its events may be missing" for host in found["mute"]
    ]
