# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations in which a host could take or keep a UDP client that is not its own."""

from __future__ import annotations

from functools import partial
from typing import Final

from tests.box.situations.events.udp import datagrams, ike, quic, sip
from tests.box.situations.events.udp.pop import situation
from tests.box.situations.runner.problems import LINK_DOWN, NO_PROXY

SITUATIONS: Final = (
    situation(
        "SIPp, host added",
        "30 phones call before and after, from the same ports. Each call must have audio.",
        sip.host_is_added,
    ),
    situation(
        "strongSwan, host added",
        "24 clients establish their IKE SAs again, and 24 join. Both ports must reach one host.",
        ike.host_is_added,
    ),
    situation(
        "second host sends to a client",
        "A host sends to the clients of the others, and then the router sends them there.",
        datagrams.second_host_sends,
        needs_agents=True,
    ),
    situation(
        "dnsdist fails its check",
        "It answers with errors, and the router withdraws its host.",
        partial(datagrams.server_fails, fault="errors"),
        settings={"service": [datagrams.CHECKED_DNS]},
        problems=NO_PROXY,
    ),
    situation(
        "dnsdist hangs",
        "The same, but it stands still.",
        partial(datagrams.server_fails, fault="hangs"),
        settings={"service": [datagrams.CHECKED_DNS]},
        problems=NO_PROXY,
    ),
    situation(
        "dnsdist fails and is stopped",
        "It answers with errors until it is stopped, and the service has no check.",
        partial(datagrams.server_fails, fault="stopped"),
        problems=NO_PROXY,
    ),
    situation(
        "HTTP/3 on port 8443, route flaps",
        "A host is withdrawn for 5 s, and the nginx of the others answers strays with resets.",
        partial(quic.route_flaps, port=8443),
    ),
    situation(
        "HTTP/3 on port 8443, link flaps",
        "The same, and the host is unreachable for 8 s.",
        partial(quic.route_flaps, port=8443, loses_link=True),
        problems=LINK_DOWN,
    ),
    situation(
        "HTTP/3 on port 443, link flaps",
        "The same on the port where the agents expect QUIC.",
        partial(quic.route_flaps, port=443, loses_link=True),
        problems=LINK_DOWN,
    ),
    situation(
        "HTTP/3, route flaps under new agents",
        "A host is withdrawn for 5 s, and its connections are older than the agents.",
        partial(quic.route_flaps, port=443, agents_start_late=True),
    ),
    situation(
        "HTTP/3 from new ports, frames lost",
        "A NAT changes the ports of 240 clients while the switch loses 5 % of the frames.",
        partial(quic.frames_are_lost, percent=5, count=240),
        needs_agents=True,
    ),
    situation(
        "HTTP/3 from new ports, floods lost",
        "The same with 45 clients, while the switch loses all floods for 3 s.",
        quic.floods_are_lost,
        needs_agents=True,
    ),
    situation(
        "two HTTP/3 connections on one socket",
        "Clients of a draining host open a second connection, and the next hops change.",
        quic.one_socket,
        needs_agents=True,
    ),
    situation(
        "second HTTP/3 connection is handed off",
        "The same, but the new next hop drains too.",
        quic.second_is_handed_off,
        needs_agents=True,
    ),
)
