# SPDX-License-Identifier: BSD-2-Clause
"""Defines the actions that start additional servers next to the proxies of a box."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.processes import python_command
from tests.box.situations.runner.situation import Action
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.servers import LATE_PORT, RANDOM_PORT
from tests.box.situations.traffic.udp_clients import QUIC_PORT

Server = tuple[int, str, list[str]]  # The host, the server's name, and its module with arguments.

QUIC_SETTINGS: Final[dict[str, Any]] = {
    "service": [{"vip": names.VIP4, "port": QUIC_PORT, "protocol": "udp", "quic": True}],
    "quic": [{"config_id": 2}],
}
UNMODIFIED_QUIC_SETTINGS: Final[dict[str, Any]] = {
    "service": [{"vip": names.VIP4, "port": QUIC_PORT, "protocol": "udp", "sessions": "quic"}],
    "quic": [{"config_id": 2}],  # Only the servers use this. The agents do not decode the ids.
}
LATE_SETTINGS: Final[dict[str, Any]] = {
    "service": [{"vip": names.VIP4, "port": LATE_PORT, "protocol": "tcp"}],
}
DATAGRAM_SETTINGS: Final[dict[str, Any]] = {
    "service": [{"vip": names.VIP4, "port": names.VIP_PORT, "protocol": "udp"}],
}
UDP_SETTINGS: Final[dict[str, Any]] = {
    **UNMODIFIED_QUIC_SETTINGS,
    "service": [
        *UNMODIFIED_QUIC_SETTINGS["service"],
        *DATAGRAM_SETTINGS["service"],
        {"vip": names.VIP4, "port": RANDOM_PORT, "protocol": "udp"},
    ],
}


def late_servers(stage: Stage) -> None:
    """Starts a server on each host that responds some seconds after the client's FIN."""
    _start(stage, [_small_server(stage, "late", host) for host in stage.box.host_ids])


def datagram_servers(stage: Stage) -> None:
    """Starts a server on each host that replies to any datagram, as a DNS server does."""
    _start(stage, [_small_server(stage, "datagrams", host) for host in stage.box.host_ids])


def quic_servers(stage: Stage) -> None:
    """Starts QUIC servers whose connection ids encode their host, even without agents."""
    _start(stage, [_quic_server(stage, host) for host in stage.box.host_ids])


def udp_servers(*hosts: int) -> Action:
    """Starts both the datagram server and the QUIC server on these hosts."""

    def act(stage: Stage) -> None:
        small = [_small_server(stage, "datagrams", host) for host in hosts]
        _start(stage, [*small, *(_quic_server(stage, host) for host in hosts)])

    return act


def _quic_server(stage: Stage, host: int) -> Server:
    agent = stage.box.agent(host)
    stage.configure(host)
    return host, "quic", ["tests.box.quic_server", str(agent.config), names.VIP4, str(QUIC_PORT)]


def _small_server(stage: Stage, kind: str, host: int) -> Server:
    # The late response is long, so that it depends on the client's ACKs for several round trips.
    content = stage.box.folder / "content" / ("long" if kind == "late" else "small")
    return (
        host,
        kind,
        ["tests.box.situations.traffic.servers", kind, names.VIP4, str(host), str(content)],
    )


def _start(stage: Stage, servers: Iterable[Server]) -> None:
    """Starts the servers, and waits until each has created the file named by its last argument."""
    waiting = []
    for host, name, arguments in servers:
        ready = stage.box.host_folder(host) / f"{name}.ready"
        ready.unlink(missing_ok=True)
        argv = python_command(*arguments, str(ready))
        waiting.append((stage.box.start_on_host(host, name, argv), ready))
    for process, ready in waiting:
        process.wait_until(ready.exists, "listening")
