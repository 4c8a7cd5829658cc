# SPDX-License-Identifier: BSD-2-Clause
"""Further servers beside a box's own proxies, as actions before a situation begins."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.processes import python_command
from tests.box.situations.servers import LATE_PORT, RANDOM_PORT
from tests.box.situations.situation import Action
from tests.box.situations.stage import Stage
from tests.box.situations.udp_clients import QUIC_PORT

Server = tuple[int, str, list[str]]  # its host, its name, and its module with the arguments

QUIC_SETTINGS: Final[dict[str, Any]] = {
    "service": [{"vip": names.VIP4, "port": QUIC_PORT, "protocol": "udp", "quic": True}],
    "quic": [{"config_id": 2}],
}
ANSWERED_SETTINGS: Final[dict[str, Any]] = {
    "service": [{"vip": names.VIP4, "port": QUIC_PORT, "protocol": "udp", "sessions": "quic"}],
    "quic": [{"config_id": 2}],  # for the servers: the agents do not read their ids
}
LATE_SETTINGS: Final[dict[str, Any]] = {
    "service": [{"vip": names.VIP4, "port": LATE_PORT, "protocol": "tcp"}],
}
DATAGRAM_SETTINGS: Final[dict[str, Any]] = {
    "service": [{"vip": names.VIP4, "port": names.VIP_PORT, "protocol": "udp"}],
}
UDP_SETTINGS: Final[dict[str, Any]] = {
    **ANSWERED_SETTINGS,
    "service": [
        *ANSWERED_SETTINGS["service"],
        *DATAGRAM_SETTINGS["service"],
        {"vip": names.VIP4, "port": RANDOM_PORT, "protocol": "udp"},
    ],
}


def late_answers(stage: Stage) -> None:
    """Each host answers seconds after the client has ended its side."""
    _start(stage, [_small_server(stage, "late", host) for host in stage.box.host_ids])


def datagram_answers(stage: Stage) -> None:
    """Each host answers any datagram, as a name server does."""
    _start(stage, [_small_server(stage, "datagrams", host) for host in stage.box.host_ids])


def quic_servers(stage: Stage) -> None:
    """Their connection ids name the host, without agents too."""
    _start(stage, [_quic_server(stage, host) for host in stage.box.host_ids])


def udp_servers(*hosts: int) -> Action:
    """Both kinds of UDP servers start on these hosts."""

    def act(stage: Stage) -> None:
        small = [_small_server(stage, "datagrams", host) for host in hosts]
        _start(stage, [*small, *(_quic_server(stage, host) for host in hosts)])

    return act


def _quic_server(stage: Stage, host: int) -> Server:
    agent = stage.box.agent(host)
    agent.configure(stage.settings[host])
    return host, "quic", ["tests.box.quic_server", str(agent.config), names.VIP4, str(QUIC_PORT)]


def _small_server(stage: Stage, kind: str, host: int) -> Server:
    # An answer that takes several round trips needs the client's acknowledgements.
    content = stage.box.folder / "content" / ("long" if kind == "late" else "small")
    return host, kind, ["tests.box.situations.servers", kind, names.VIP4, str(host), str(content)]


def _start(stage: Stage, servers: Iterable[Server]) -> None:
    """Runs the modules, and waits until each has made its ready file: its last argument."""
    waiting = []
    for host, name, arguments in servers:
        ready = stage.box.host_folder(host) / f"{name}.ready"
        ready.unlink(missing_ok=True)
        argv = python_command(*arguments, str(ready))
        waiting.append((stage.box.start_on_host(host, name, argv), ready))
    for process, ready in waiting:
        process.wait_until(ready.exists, "listening")
