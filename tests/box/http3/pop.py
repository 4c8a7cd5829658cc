# SPDX-License-Identifier: BSD-2-Clause
"""A POP whose hosts serve HTTP/3, and a crowd of clients that keep their connections."""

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

START_S: Final = 60.0
LEARNS_S: Final = 3.2  # in which two answers, a second apart, show a connection that is open
SERVICE: Final = {"vip": names.VIP4, "port": servers.PORT, "protocol": "udp"}
SETTINGS: Final[Mapping[str, Any]] = {
    "service": [SERVICE, SERVICE | {"vip": names.VIP6}],
    "table": {"sessions_v4": 16384, "sessions_v6": 1024, "clients_udp": 16384},
}


def start_servers(box: Box, make: Callable[[Path, int], list[str]]) -> dict[int, Process]:
    """One on each host."""
    if not (box.folder / "tls.pem").exists():
        servers.write_certificates(box.folder)
    running = {host: start_server(box, make, host) for host in box.host_ids}
    for host, process in running.items():
        process.wait_until(lambda host=host: is_bound(box, host), "a UDP socket", START_S)
    return running


def start_server(box: Box, make: Callable[[Path, int], list[str]], host: int) -> Process:
    """That of one host."""
    return box.start_on_host(host, make.__name__, make(box.host_folder(host), host))


def is_bound(box: Box, host: int, port: int = servers.PORT) -> bool:
    """Whether a server waits for datagrams."""
    show = ["ss", "-Hunl", "sport", "=", f":{port}"]
    return "UNCONN" in box.run_in(box.host_namespace(host), show)


class PatientCrowd(Http3Crowd):
    """Clients that are watched for some time before they are counted."""

    def finish(self) -> Report:
        """What became of them, after one more request on each."""
        time.sleep(1.5 * self._plan.interval_s + self._plan.stall_s)
        return self.finish_now()

    def finish_now(self) -> Report:
        """The same without watching them first, for clients that are idle."""
        return super().finish()


def crowd(box: Box, connections: int = 100, **plan: Any) -> PatientCrowd:
    """Clients of the POP; `plan`: of `Plan`."""
    return PatientCrowd(box, Plan(connections=connections, **plan))


def learn(box: Box, vip: str = names.VIP4) -> None:
    """Until the programs of each host have seen its server answer a handshake."""
    with crowd(box, 12 * len(box.host_ids), vip=vip, interval_s=0.5) as first:
        owners = first.wait_ready().owners
        assert len(owners) == len(box.host_ids), owners


def change_hops(box: Box, changes: int, pause_s: float, seed: int = 1) -> None:
    """Harsh changes, as those of the demo."""
    source = ChangeSource(box.live_hosts(), seed)
    for _ in range(changes):
        change = source.draw()
        box.set_next_hops(change.hosts, change.kind)
        time.sleep(pause_s)
