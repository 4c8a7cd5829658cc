# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations with background traffic: scans, a SYN flood and pauses of the proxies."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from pyxdp_gossip.popbox.processes import python_command
from tests.box.situations.events.agents import excuse_all_hosts
from tests.box.situations.events.hosts import (
    next_hops,
    port_published,
    power_fails,
    proxy_pauses,
    stateful_firewall,
)
from tests.box.situations.events.regulars import (
    checked_twice,
    client_banned,
    clients_poll,
    regulars_routed,
    stale_pool,
)
from tests.box.situations.runner.situation import Clients, Event, Situation
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic import background

SHORT: Final = Clients("short connections", "opens", 10, pause_s=0.05)
PAUSES: Final = 9


def scans_and_floods(stage: Stage) -> None:
    """Starts the traffic of `background.py` and `regulars.py`, for the rest of the play."""
    box = stage.box
    box.run_in(box.router_namespace(), ["ip", "route", "add", "blackhole", background.SOURCES])
    box.start_on_client(1, "background", python_command(background.__name__))
    for start in (
        regulars_routed,
        clients_poll,
        checked_twice(1),
        client_banned,
        stale_pool(8, 0.5),
    ):
        start(stage)


def sent_syn_cookies(stage: Stage) -> None:
    """Asserts that the flood was strong enough."""
    counters = stage.box.run_in(stage.box.host_namespace(1), ["nstat", "-as", "TcpExtSyncookies*"])
    assert "SyncookiesSent" in counters, "host 1 has sent no SYN cookie"


def in_background(*events: Event) -> tuple[Event, ...]:
    """Adds the background traffic to these events. Once a second, the next host's proxy pauses."""
    pauses = [Event(second + 0.5, proxy_pauses(1 + second % 4)) for second in range(PAUSES)]
    return tuple(
        sorted([Event(0, scans_and_floods), *events, *pauses], key=lambda event: event.at_s)
    )


CHANGES: Final = in_background(Event(6, next_hops(1, 2, 3)), Event(8, next_hops(2, 3, 4)))
KILLED: Final = in_background(Event(6, power_fails(4)), Event(6.3, next_hops(1, 2, 3)))
PLAIN: Final = Situation(
    "scans and a SYN flood",
    "10,000 SYNs a second, scans with SYNs and ACKs, short connections, pollers, two health "
    "checks, a banned client and stale pools arrive all the time, "
    "and the proxies pause in turn for 0.2 s; after 6 s the next hops change twice.",
    CHANGES,
    clients=(SHORT,),
    after=(sent_syn_cookies,),
    is_busy=True,
)

SITUATIONS: Final = (
    PLAIN,
    replace(
        PLAIN,
        name="scans and a SYN flood, stateful firewall",
        sentence="The same, and hosts drop packets that belong to none of their connections.",
        before=(stateful_firewall,),
    ),
    replace(
        PLAIN,
        name="scans and a SYN flood, DNAT",
        sentence="The same, and hosts translate the VIP to the proxy's own address.",
        events=(Event(0, excuse_all_hosts), *CHANGES),
        before=(port_published,),
        box={"proxy": "haproxy"},
    ),
    replace(
        PLAIN,
        name="scans and a SYN flood, host killed",
        sentence="The same traffic; a host loses its power, and is withdrawn 0.3 s later.",
        events=KILLED,
    ),
)
