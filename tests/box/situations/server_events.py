# SPDX-License-Identifier: BSD-2-Clause
"""Further servers beside a box's own proxies, as actions before a situation begins."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.processes import python_command
from tests.box.situations.servers import LATE_PORT
from tests.box.situations.stage import Stage
from tests.box.situations.udp_clients import QUIC_PORT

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


def late_answers(stage: Stage) -> None:
    """Each host answers seconds after the client has ended its side."""
    _start(stage, lambda host: _small_server(stage, "late", host))


def datagram_answers(stage: Stage) -> None:
    """Each host answers any datagram, as a name server does."""
    _start(stage, lambda host: _small_server(stage, "datagrams", host))


def quic_servers(stage: Stage) -> None:
    """Their connection ids name the host, without agents too."""
    for host in stage.box.host_ids:
        stage.box.agent(host).configure(stage.settings[host])
    _start(
        stage,
        lambda host: [
            "tests.box.quic_server",
            str(stage.box.agent(host).config),
            names.VIP4,
            str(QUIC_PORT),
        ],
    )


def _small_server(stage: Stage, kind: str, host: int) -> list[str]:
    # An answer that takes several round trips needs the client's acknowledgements.
    content = stage.box.folder / "content" / ("long" if kind == "late" else "small")
    return ["tests.box.situations.servers", kind, names.VIP4, str(host), str(content)]


def _start(stage: Stage, arguments: Callable[[int], list[str]]) -> None:
    """Runs a module on each host, and waits until it has made its ready file: its last argument."""
    waiting = []
    for host in stage.box.host_ids:
        ready = stage.box.host_folder(host) / "server.ready"
        argv = python_command(*arguments(host), str(ready))
        waiting.append((stage.box.start_on_host(host, "server", argv), ready))
    for process, ready in waiting:
        process.wait_until(ready.exists, "listening")
