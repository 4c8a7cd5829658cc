# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations in which Python servers on AF_XDP must keep all of their UDP clients."""

from __future__ import annotations

from dataclasses import replace
from signal import SIGHUP
from typing import Any, Final

from pyxdp_gossip.popbox import names
from tests.box.situations.catalogue.hand_off import STEADY
from tests.box.situations.events.agents import (
    agents_ended,
    agents_killed,
    agents_ready,
    agents_started,
    host_drained,
)
from tests.box.situations.events.hand_off import takers_known
from tests.box.situations.events.hosts import next_hops
from tests.box.situations.events.servers import DATAGRAM_SETTINGS
from tests.box.situations.events.xdp import (
    all_are_kept,
    http3_is_handed_off,
    replies_bypass_the_stack,
    xdp_servers,
)
from tests.box.situations.runner.situation import UNTIL_THE_END_S, Action, Clients, Event, Situation
from tests.box.situations.traffic.servers import HTTP3_PORT

HOSTS: Final = (1, 2, 3)
NEW_PORTS: Final = range(4000, 4016)
# The reply that begins each lease takes the stack, so only busy clients get replies through AF_XDP.
BUSY_UDP: Final = Clients("UDP, busy", "sends", 9, pause_s=0.03)
UDP: Final = (BUSY_UDP, Clients("UDP, quiet", "sends", 9, pause_s=0.5))
BUSY_HTTP3: Final = Clients("HTTP/3, busy", "speaks QUIC", 9, pause_s=0.15, is_http3=True)
HTTP3: Final = (
    BUSY_HTTP3,
    replace(BUSY_HTTP3, name="HTTP/3, idle", count=6, pause_s=UNTIL_THE_END_S),
    replace(BUSY_HTTP3, name="HTTP/3, new ids", habit="rotates", count=6, pause_s=0.5),
    replace(BUSY_HTTP3, name="HTTP/3, new ports", habit="roams", count=6, pause_s=0.5),
)
HTTP3_SERVICE: Final = {
    "vip": names.VIP4, "port": HTTP3_PORT, "protocol": "udp", "sessions": "quic",
    # The few clients share their addresses, so without a check they could be health checkers.
    "check": f"tcp://{names.VIP4}:{names.VIP_PORT}",
}  # fmt: skip
AIOQUIC_SERVICES: Final = [HTTP3_SERVICE, *DATAGRAM_SETTINGS["service"]]


def of_xdp(
    name: str,
    sentence: str,
    events: tuple[Event, ...],
    servers: Action,
    clients: tuple[Clients, ...],
    services: list[dict[str, Any]],
    **more: Any,
) -> Situation:
    """Builds a situation in which `servers` also starts the agents or nodes."""
    return Situation(
        f"AF_XDP: {name}",
        sentence,
        events,
        hosts=len(HOSTS),
        clients=clients,
        before=(servers,),
        after=(all_are_kept([group for group in clients if group.keeps_connection]),),
        settings={"service": services},
        late=HOSTS,
        **more,
    )


def of_proxy(family: int, vip: str) -> Situation:
    """Builds the situation of examples/proxy.py for one IP version."""
    return of_xdp(
        f"proxy with a node, IPv{family}",
        "`examples/proxy.py` claims nothing. A host is taken out of the next hops; then "
        "another one is drained, and taken out instead.",
        (
            Event(3, next_hops(1, 2)),
            Event(3, replies_bypass_the_stack(3, names.VIP_PORT)),
            Event(5, host_drained(1)),
            Event(5, next_hops(2, 3)),
            Event(5, replies_bypass_the_stack(1, names.VIP_PORT)),
        ),
        xdp_servers("proxy", vip, has_node=True),
        tuple(replace(group, family=family) for group in UDP),
        [{"vip": vip, "port": names.VIP_PORT, "protocol": "udp"}],
    )


def of_aioquic(name: str, sentence: str, *meanwhile: Action, has_node: bool) -> Situation:
    """Builds a situation of aioquic. It begins after 3 s, when the replies have made sessions."""
    return of_xdp(
        name,
        sentence,
        (
            Event(3, host_drained(1)),
            Event(3, http3_is_handed_off(1, NEW_PORTS)),
            Event(5, next_hops(2, 3)),
            *(Event(6, action) for action in meanwhile),
            Event(6, replies_bypass_the_stack(1, HTTP3_PORT)),
            Event(6, replies_bypass_the_stack(1, names.VIP_PORT)),
            Event(8, next_hops(1, 2)),
        ),
        xdp_servers("aioquic", has_node=has_node),
        (*HTTP3, *UDP, STEADY),
        AIOQUIC_SERVICES,
        needs_hand_off=True,
        is_busy=True,  # The clients of a starved server are not busy enough for AF_XDP replies.
    )


SITUATIONS: Final = (
    of_proxy(4, names.VIP4),
    of_proxy(6, names.VIP6),
    of_aioquic(
        "aioquic with a node",
        "aioquic's HTTP/3 server and a UDP server claim nothing. A host drains, and hands off new "
        "connections; then the next hops change twice.",
        has_node=True,
    ),
    of_aioquic(
        "aioquic beside an agent",
        "The same beside agents. Between the changes, one agent restarts for an upgrade, and "
        "another after a crash.",
        agents_ended(SIGHUP, 1),
        agents_killed(2),
        agents_started(1),  # A drained host never becomes ready.
        agents_ready(2),
        takers_known(1),
        has_node=False,
    ),
)
