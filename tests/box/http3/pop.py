# SPDX-License-Identifier: BSD-2-Clause
"""Starts HTTP/3 servers on the hosts of a box, and clients that keep their connections open."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.changes import ChangeSource
from pyxdp_gossip.popbox.http3.crowd import Http3Crowd, Plan, Report
from pyxdp_gossip.popbox.processes import Process
from tests.box.http3 import servers
from tests.waiting import wait_for

START_TIMEOUT_S: Final = 60.0
SERVICE: Final = {"vip": names.VIP4, "port": servers.PORT, "protocol": "udp"}
SETTINGS: Final[Mapping[str, Any]] = {
    "service": [SERVICE, SERVICE | {"vip": names.VIP6}],
    "table": {"sessions_v4": 16384, "sessions_v6": 1024, "clients_udp": 16384},
}


def start_servers(box: Box, make: Callable[[Path, int], list[str]]) -> dict[int, Process]:
    """Starts a server on each host, and waits until all have bound their sockets."""
    if not (box.folder / "tls.pem").exists():
        servers.write_certificates(box.folder)
    running = {host: start_server(box, make, host) for host in box.host_ids}
    for host, process in running.items():
        process.wait_until(lambda host=host: is_bound(box, host), "a UDP socket", START_TIMEOUT_S)
    return running


def start_server(box: Box, make: Callable[[Path, int], list[str]], host: int) -> Process:
    """Starts the server of one host."""
    return box.start_on_host(host, make.__name__, make(box.host_folder(host), host))


def is_bound(box: Box, host: int, port: int = servers.PORT) -> bool:
    """Returns whether the host has an unconnected UDP socket on the port."""
    show = ["ss", "-Hunl", "sport", "=", f":{port}"]
    return "UNCONN" in box.run_in(box.host_namespace(host), show)


class PatientCrowd(Http3Crowd):
    """HTTP/3 clients that keep running for a while before their results are collected."""

    def finish(self) -> Report:
        """Waits long enough to detect stalls, sends a last request, and returns the report."""
        time.sleep(1.5 * self._plan.interval_s + self._plan.stall_s)
        return self.finish_now()

    def finish_now(self) -> Report:
        """Finishes without the wait, which idle clients do not need."""
        return super().finish()


def crowd(box: Box, connections: int = 100, **plan: Any) -> PatientCrowd:
    """Returns HTTP/3 clients for the box. `plan` holds further arguments of `Plan`."""
    return PatientCrowd(box, Plan(connections=connections, **plan))


def warm_up_quic(box: Box, vip: str = names.VIP4) -> None:
    """Opens connections, so that each host's BPF programs see its server reply to a handshake."""
    owners: set[str] = set()

    def have_all_replied() -> bool:
        """The router's hash may leave a host without any of these connections."""
        with crowd(box, 12 * len(box.host_ids), vip=vip, interval_s=0.5) as clients:
            ready = clients.wait_ready()
        owners.update(ready.owners)
        is_complete = len(owners) == len(box.host_ids)
        assert is_complete or not ready.broken, ready
        return is_complete

    wait_for(have_all_replied, "a handshake with each host")


def change_hops(box: Box, changes: int, pause_s: float, seed: int = 1) -> None:
    """Makes disruptive changes to the next hops, as the demo does."""
    source = ChangeSource(box.live_hosts(), seed)
    for _ in range(changes):
        change = source.draw()
        box.set_next_hops(change.hosts, change.kind)
        time.sleep(pause_s)
