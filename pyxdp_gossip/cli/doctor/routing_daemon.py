# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `doctor` check of the [announce] table and the routing daemon that reads it."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Container, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pyxdp_gossip.agent.dataplane.checks.faults import foreign_routes
from pyxdp_gossip.cli.doctor.finding import CheckContext, Finding
from pyxdp_gossip.cli.doctor.networkd import manages_foreign_routes
from pyxdp_gossip.errors import format_count
from pyxdp_gossip.linux.netlink.table_routes import ROUTE_PROTOCOL, TableRoute, routes_of

NAMES: Final = {"bird": "BIRD", "zebra": "FRR"}
NETWORKD: Final = "systemd-network"  # The kernel truncates a process name to 15 bytes.
COMMAND_TIMEOUT_S: Final = 5.0
EXAMPLES: Final = "see the examples in docs/guide/bgp.md"


@dataclass(frozen=True, slots=True)
class RoutingDaemon:
    """The process name and arguments of a routing daemon in this network namespace."""

    name: str
    arguments: tuple[str, ...]

    def option(self, *names: str) -> str | None:
        """Returns the value of the first of these options on the command line, or None."""
        pairs = zip(self.arguments, self.arguments[1:], strict=False)
        return next((value for name, value in pairs if name in names), None)


def announced(context: CheckContext) -> Iterator[Finding]:
    """Checks that a routing daemon reads the [announce] table, and that it has no foreign routes.

    A foreign route is a route that another program has added to the table. Without [announce],
    another program announces the VIPs, and the check yields nothing.
    """
    if context.config is None or context.config.announce is None:
        return
    table = context.config.announce.table
    if foreign := routes_of(table, marked=False):
        yield Finding.of("announce", "warning", foreign_routes(len(foreign), table))
    if any(_daemons([NETWORKD])) and manages_foreign_routes():
        text = f"systemd-networkd may delete the VIPs' routes from routing table {table}"
        remedy = "set ManageForeignRoutes=no under [Network] in /etc/systemd/networkd.conf"
        yield Finding("announce", "warning", text, remedy)
    daemons = list(_daemons(NAMES))
    if not daemons:
        text = f"neither BIRD nor FRR is running to announce the VIPs in routing table {table}"
        yield Finding("announce", "warning", text, f"start a routing daemon; {EXAMPLES}")
        return
    routes = routes_of(table)
    names = " and ".join(sorted({NAMES[daemon.name] for daemon in daemons}))
    if not routes:
        text = (
            f"{names} is running; whether it imports routing table {table} cannot be checked while "
            "the table has no VIP"
        )
        yield Finding("announce", "ok", text)
    elif any(_has_route(daemon, routes[0]) for daemon in daemons):
        text = f"{names} imports routing table {table}: {format_count(len(routes), 'VIP')}"
        yield Finding("announce", "ok", text)
    else:
        text = f"{names} is running, but has not imported the VIPs in routing table {table}"
        yield Finding("announce", "warning", text, f"configure it to import that table; {EXAMPLES}")


def _daemons(names: Container[str]) -> Iterator[RoutingDaemon]:
    here = os.readlink("/proc/thread-self/ns/net")
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process has exited, or belongs to another user.
            name = (process / "comm").read_text().strip()
            if name in names and os.readlink(process / "ns/net") == here:
                words = (process / "cmdline").read_text().split("\0")
                yield RoutingDaemon(name, tuple(words))


def _has_route(daemon: RoutingDaemon, route: TableRoute) -> bool:
    """Returns whether the daemon has imported the route, by querying `birdc` or `vtysh`."""
    if daemon.name == "bird":
        control = daemon.option("-s")
        words = ["birdc", "-r", *(["-s", control] if control else [])]
        query = f"show route count table all where krt_source = {ROUTE_PROTOCOL}"
        return bool(re.search(r"^[1-9]\d* of ", _command_output([*words, *query.split()]), re.M))
    folder = daemon.option("--vty_socket")
    words = ["vtysh", *(["--vty_socket", folder] if folder else [])]
    address = route.address
    family = "ipv4" if address.version == 4 else "ipv6"
    return f"{address}/" in _command_output(
        [*words, "-c", f"show bgp {family} unicast {address} json"]
    )


def _command_output(command: list[str]) -> str:
    done = subprocess.run(
        command, capture_output=True, text=True, check=False, timeout=COMMAND_TIMEOUT_S
    )
    return done.stdout
