# SPDX-License-Identifier: BSD-2-Clause
"""Finds the routes that an earlier agent left, even if the configuration has changed since."""

from __future__ import annotations

import contextlib
from pathlib import Path

from pyxdp_gossip.agent.announce.routes import withdraw_all
from pyxdp_gossip.config.announce import KEYS
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import format_count
from pyxdp_gossip.linux.descriptors.folders import make_folder
from pyxdp_gossip.linux.netlink.table_routes import ROUTE_PROTOCOL, routes_of


def record_table(config: Config, table: int | None) -> None:
    """Records in a file which routing table holds this host's routes.

    If `table` is None, the file is removed. Write errors are ignored, because a missing record
    matters in only one case: if the table is removed from the configuration while no agent runs,
    the next agent cannot find the old routes.
    """
    path = _record_path(config)
    with contextlib.suppress(OSError):
        if table is None:
            path.unlink(missing_ok=True)
        else:
            make_folder(path.parent)
            path.write_text(f"{table}\n")


def withdraw_replaced(config: Config) -> int | None:
    """Removes the routes from the previously used table, unless [announce] still uses that table.

    Returns:
        The previous table if routes were removed from it, otherwise None.

    Raises:
        HostError: The kernel refused a request.
    """
    last, current = _recorded_table(config), config.announce.table if config.announce else None
    had_routes = last is not None and last != current and withdraw_all(last)
    if current is None:
        record_table(config, None)
    return last if had_routes else None


def still_announced(config: Config) -> str:
    """Returns a message with the number of VIPs still announced and the commands to withdraw them.

    The result is "" if no VIP is announced.

    Raises:
        HostError: The kernel refused a request.
    """
    table = _recorded_table(config) or (config.announce.table if config.announce else None)
    vips = {route.address for route in routes_of(table)} if table else ()
    if not vips:
        return ""
    commands = [
        f"ip -{family} route flush table {table} proto {ROUTE_PROTOCOL}"
        for family in sorted({vip.version for vip in vips})
    ]
    count = format_count(len(vips), "VIP")
    return f"{count} still announced; to remove the routes, run: {'; '.join(commands)}"


def _record_path(config: Config) -> Path:
    return config.control_socket.with_suffix(".announced")


def _recorded_table(config: Config) -> int | None:
    try:
        table: int = KEYS["table"].kind.read(int(_record_path(config).read_text()))
    except (OSError, ValueError):
        return None
    return table
