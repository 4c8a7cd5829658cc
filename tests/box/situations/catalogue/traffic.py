# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations that vary the clients' behaviour or the deployment of the service."""

from __future__ import annotations

from dataclasses import replace
from signal import SIGHUP
from typing import Final

from tests.box.situations.events.agents import agents_ended, agents_ready
from tests.box.situations.events.hosts import (
    next_hops,
    port_published,
    power_fails,
    proxy_drained,
)
from tests.box.situations.events.servers import (
    DATAGRAM_SETTINGS,
    LATE_SETTINGS,
    QUIC_SETTINGS,
    UNMODIFIED_QUIC_SETTINGS,
    datagram_servers,
    late_servers,
    quic_servers,
)
from tests.box.situations.runner.situation import (
    SLOW_DOWNLOADS,
    VANISHING,
    Clients,
    Event,
    Situation,
)
from tests.box.situations.traffic.servers import LATE_PORT

NAT: Final = Clients("behind a NAT", "opens", 20, pause_s=0.08, ports=4)
"""Clients that open over 200 connections a second, and reuse each port after about 0.3 s."""
MORE_SLOW_DOWNLOADS: Final = replace(SLOW_DOWNLOADS, name="more slow downloads", count=40)
IDLE_S: Final = 65.0
WITHDRAWN: Final = Event(1, next_hops(1, 2, 3))

SITUATIONS: Final = (
    Situation(
        "ports used again behind a NAT",
        "200 new connections a second come from 80 ports; the next hops change twice.",
        (WITHDRAWN, Event(3, next_hops(2, 3, 4))),
        clients=(NAT,),
        is_busy=True,
    ),
    Situation(
        "ports used again behind a NAT, host drained",
        "The same, and the proxy of a host that was withdrawn finishes its answers and ends.",
        (WITHDRAWN, Event(2, proxy_drained(4))),
        clients=(NAT,),
        is_busy=True,
    ),
    Situation(
        "ports used again behind a NAT, host killed",
        "The same, and a host loses its power; the router withdraws it 0.3 s later.",
        (Event(1, power_fails(4)), Event(1.3, next_hops(1, 2, 3))),
        clients=(NAT,),
        is_busy=True,
    ),
    Situation(
        "connections idle for long",
        f"The next hops change while connections are idle for {IDLE_S:g} s, longer than any timer "
        "of an agent; 20 minutes would make no difference.",
        (WITHDRAWN, Event(IDLE_S + 3, next_hops(1, 2, 3))),
    ),
    Situation(
        "slow clients",
        "40 more downloads share the slow link, and all slow clients are forwarded for 14 s.",
        (Event(1, next_hops(1, 2)),),
        clients=(MORE_SLOW_DOWNLOADS,),
        settle_s=14,
    ),
    Situation(
        "slow clients, one agent stopped",
        "The same, and half of them arrive at a host whose agent has ended for an upgrade.",
        (Event(1, agents_ended(SIGHUP, 1)), Event(1, next_hops(1, 2))),
        clients=(MORE_SLOW_DOWNLOADS,),
        settle_s=14,
    ),
    Situation(
        "slow clients, all agents stopped",
        "The same while no agent runs in the POP.",
        (Event(1, agents_ended(SIGHUP, 1, 2, 3, 4)), Event(1, next_hops(1, 2))),
        clients=(MORE_SLOW_DOWNLOADS,),
        settle_s=14,
    ),
    Situation(
        "clients that end their side first",
        "Clients send a question and a FIN; hosts answer 4 s later, and the next hops change "
        "meanwhile.",
        (Event(2, next_hops(1, 2, 3)), Event(6, next_hops(2, 3, 4))),
        clients=(Clients("half-closed", "half-closes", 40, vip_port=LATE_PORT),),
        before=(late_servers,),
        settings=LATE_SETTINGS,
    ),
    Situation(
        "clients that vanish",
        "Clients end without a FIN or a reset, and "
        "connect again from the same port; the next hops change.",
        (WITHDRAWN, Event(3, next_hops(2, 3, 4))),
        clients=(VANISHING,),
    ),
    Situation(
        "SYN cookies on all hosts",
        "Hosts answer each SYN by a cookie (here they share one secret); the next hops change.",
        (WITHDRAWN, Event(3, next_hops(2, 3, 4))),
        clients=(replace(NAT, count=8),),
        box={"tcp_syncookies": dict.fromkeys((1, 2, 3, 4), 2)},
    ),
    Situation(
        "questions in single datagrams",
        "UDP clients ask as a resolver does, and any host may answer; the next hops change.",
        (WITHDRAWN,),
        clients=(Clients("datagrams", "sends", 20),),
        before=(datagram_servers,),
        settings=DATAGRAM_SETTINGS,
    ),
    Situation(
        "QUIC",
        "QUIC connections live while the next hops change; their ids name the host.",
        (WITHDRAWN, Event(3, next_hops(2, 3, 4))),
        clients=(Clients("QUIC", "speaks QUIC", 12),),
        before=(quic_servers,),
        settings=QUIC_SETTINGS,
    ),
    Situation(
        "QUIC clients that roam",
        "The same with clients whose port changes before each question.",
        (WITHDRAWN,),
        clients=(Clients("roaming", "roams", 12),),
        before=(quic_servers,),
        settings=QUIC_SETTINGS,
    ),
    Situation(
        "QUIC of unmodified servers",
        "The same with ids that name no host: the hosts know the connections by their answers.",
        (WITHDRAWN, Event(3, next_hops(2, 3, 4))),
        clients=(Clients("QUIC", "speaks QUIC", 12),),
        before=(quic_servers,),
        settings=UNMODIFIED_QUIC_SETTINGS,
    ),
    Situation(
        "QUIC of unmodified servers, agents restarted",
        "The same, and before that all agents end for an upgrade and start again.",
        (
            Event(1, agents_ended(SIGHUP, 1, 2, 3, 4)),
            Event(1, agents_ready(1, 2, 3, 4)),
            WITHDRAWN,
            Event(3, next_hops(2, 3, 4)),
        ),
        clients=(Clients("QUIC", "speaks QUIC", 12),),
        before=(quic_servers,),
        settings=UNMODIFIED_QUIC_SETTINGS,
    ),
    Situation(
        "QUIC of unmodified servers, host killed",
        "A host loses its power; the router withdraws it 0.3 s later.",
        (Event(4, power_fails(4)), Event(4.3, next_hops(1, 2, 3))),
        clients=(Clients("QUIC", "speaks QUIC", 12),),
        before=(quic_servers,),
        settings=UNMODIFIED_QUIC_SETTINGS,
    ),
    Situation(
        "port published by a container engine",
        "A single host translates the VIP to the proxy's own address (DNAT).",
        (),
        hosts=1,
        clients=(replace(NAT, count=4),),
        before=(port_published,),
        box={"proxy": "haproxy"},
    ),
)
