# SPDX-License-Identifier: BSD-2-Clause
"""Defines the scenes in which host 1 of four cannot or should not serve new connections.

Each scene leaves the POP as it found it, and runs alike without and with agents.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Final, NamedTuple

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.http3 import crowd as http3
from tests.box.hand_off.pop import Pop, Variant

RESTARTS: Final = 5
VARIANTS: Final = (
    Variant("nginx, IPv4"),
    Variant("nginx, IPv6, no multicast", {"ipv6": True, "multicast": False}),
    Variant("HAProxy, IPv4, no multicast", {"proxy": "haproxy", "multicast": False}),
    Variant("HAProxy, IPv6", {"proxy": "haproxy", "ipv6": True}),
    Variant("nginx, two listeners with SO_REUSEPORT", {"workers": 2, "listen": "reuseport"}),
    Variant("nginx, SYN cookies", {"tcp_syncookies": dict.fromkeys(range(1, 5), 2)}),
    Variant("nginx, Fast Open", {"listen": "fastopen=256"}, fast_open=True),
)


class Result(NamedTuple):
    """The numbers of new connections. `others` failed for another reason than the scene's."""

    opened: int
    affected: int
    others: int


def restarts(pop: Pop, count: int) -> Result:
    """Connections are affected if they are refused. A proxy that stops also resets its queue."""
    with pop.stream() as clients:
        for _ in range(RESTARTS):
            pop.box.stop_proxy(1)
            clients.wait_opened(1)
            pop.box.start_proxy(1)
            clients.wait_opened(count // RESTARTS)
        counts = clients.finish()
    return Result(counts.opened, counts.refused, counts.failed - counts.refused)


def stopped(pop: Pop, count: int) -> Result:
    """The connections stay open until their packets are ordinary strays."""
    pop.box.stop_proxy(1)
    counts = pop.connect(count, hold_s=2)
    pop.box.start_proxy(1)
    return Result(counts.opened, counts.refused, counts.failed - counts.refused)


def hangs(pop: Pop, count: int) -> Result:
    """Connections are affected if they wait in the queue until the proxy continues.

    The hang lasts three times as long as the other scenes, so that it is detected.
    """
    with ExitStack() as hang:
        hang.enter_context(pop.hanging(1))
        with pop.stream() as clients:
            clients.wait_opened(3 * count)
            counts = clients.finish(before_waiting=hang.close)
    return Result(counts.opened, counts.served_by.get("1", 0), counts.failed)


def drains(pop: Pop, count: int) -> Result:
    """Connections are affected if the drained host serves them. The routes are static."""
    if pop.has_agents:
        pop.drain_to(1, pop.box.host_ids)
    counts = pop.connect(count)
    pop.undrain(1)
    return Result(counts.opened, counts.served_by.get("1", 0), counts.failed)


SCENES: Final[Mapping[str, Callable[[Pop, int], Result]]] = {
    "refused in five restarts": restarts,
    "refused while stopped": stopped,
    "stuck while it hangs": hangs,
    "served while drained": drains,
}


def play(variant: Variant, count: int) -> dict[str, tuple[Result, Result]]:
    """Plays each scene with about `count` connections, first without and then with agents."""
    with Box(hosts=4, **variant.box) as box:
        pop = Pop(box, fast_open=variant.fast_open)
        without = {name: scene(pop, count) for name, scene in SCENES.items()}
        pop.start_agents()
        found = {}
        for name, scene in SCENES.items():
            pop.wait_all_offer()
            found[name] = without[name], scene(pop, count)
        if variant.fast_open:
            assert " 0 " not in pop.shell(2, "nstat -asz TcpExtTCPFastOpenPassive")
        return found


def play_http3(count: int, **box_arguments: bool) -> tuple[Result, Result]:
    """Opens HTTP/3 connections while one server is stopped, without and with agents."""
    with Box(hosts=4, proxy="none", **box_arguments) as box:
        pop = Pop(box)
        http3.start_servers(box)
        box.processes_on(1)[0].stop(signal.SIGKILL)

        def connect(first_port: int, stall_s: float) -> Result:
            plan = http3.Plan(box.vip, connections=count, stall_s=stall_s, first_port=first_port)
            with http3.Http3Crowd(box, plan) as clients:
                unanswered = clients.wait_ready().broken
                return Result(count, unanswered, clients.finish().broken - unanswered)

        without = connect(20_000, 3)
        pop.start_agents(service=[{"vip": box.vip, "port": http3.PORT, "protocol": "udp"}])
        pop.wait_takers(1, box.host_ids)
        with_agents = connect(21_000, 60)
        taken = sum(pop.service(host)["connections_taken"] for host in box.host_ids)
        assert pop.service(1)["connections_handed_off"] == taken > 0
        return without, with_agents
