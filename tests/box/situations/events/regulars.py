# SPDX-License-Identifier: BSD-2-Clause
"""Runs ordinary clients that look like something else: pollers, checks, a ban and stale pools."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.situations.events.hand_off import CHECKER, checker_reaches, nft
from tests.box.situations.runner.situation import Action
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.visitors import REQUEST

POLLERS: Final = [f"203.0.113.{number}" for number in range(224, 234)]
BANNED, POOLED = "203.0.113.240", "203.0.113.241"


def regulars_routed(stage: Stage) -> None:
    """Gives client 1 the addresses of this module."""
    box, via = stage.box, f"via {names.client_address(1).ipv4} dev {names.client_port(1)}"
    box.run_in(box.router_namespace(), f"ip route add {POLLERS[0]}/27 {via}".split())
    box.run_in(box.client_namespace(1), f"ip route add local {POLLERS[0]}/27 dev lo".split())


def _connect(stage: Stage, address: str, timeout_s: float = 0.5) -> socket.socket:
    with inside(stage.box.client_namespace(1)):
        return socket.create_connection((names.VIP4, names.VIP_PORT), timeout_s, (address, 0))


def _repeat(stage: Stage, interval_s: float, work: Callable[[], object]) -> None:
    def run() -> None:
        while not has_ended.wait(interval_s):
            with suppress(OSError):  # Nobody judges these clients.
                work()

    has_ended, thread = threading.Event(), threading.Thread(target=run)
    thread.start()
    stage.cleanup.callback(thread.join)
    stage.cleanup.callback(has_ended.set)


def _visits(stage: Stage, addresses: Sequence[str], interval_s: float) -> None:
    def visit() -> None:
        for address in addresses:
            with _connect(stage, address) as client:
                client.sendall(REQUEST)
                client.recv(4096)

    _repeat(stage, interval_s, visit)


def clients_poll(stage: Stage) -> None:
    """Lets ten addresses connect once a second."""
    _visits(stage, POLLERS, 1)


def checked_twice(host: int) -> Action:
    """Lets a balancer run two checks of a host every 2 s, from one address."""

    def act(stage: Stage) -> None:
        checker_reaches(host)(stage)
        _visits(stage, [CHECKER, CHECKER], 2)

    return act


def client_banned(stage: Stage) -> None:
    """Bans an address on all hosts, as fail2ban does. It tries again twice a second."""
    chain = "type filter hook input priority -1; ip saddr @banned reject with tcp reset;"
    table = f"set banned {{ type ipv4_addr; }}; chain input {{ {chain} }};"
    for host in stage.box.host_ids:
        nft(stage, host, f"table ip bans {{ {table} }}")
        nft(stage, host, f"add element ip bans banned {{ {BANNED} }}")
    _visits(stage, [BANNED], 0.5)


def stale_pool(count: int, interval_s: float) -> Action:
    """Keeps connections that the proxies have closed and forgotten, and uses one at a time."""

    def act(stage: Stage) -> None:
        setting = ["sysctl", "-qw", "net.ipv4.tcp_fin_timeout=1"]
        for host in stage.box.host_ids:
            stage.box.run_in(stage.box.host_namespace(host), setting)
        pool = [stage.cleanup.enter_context(_connect(stage, POOLED, 15)) for _ in range(count)]
        for client in pool:
            client.sendall(REQUEST.replace(b"Host:", b"Connection: close\r\nHost:"))
        idle = [None] * round(7 / interval_s)  # The agents forget a closed session after 5 s.
        turns = iter([*idle, *pool])
        _repeat(stage, interval_s, lambda: (client := next(turns, None)) and client.send(REQUEST))

    return act
