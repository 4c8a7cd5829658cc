# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations that add a mix of UDP clients to the standard TCP clients."""

from __future__ import annotations

from dataclasses import replace
from signal import SIGKILL, SIGTERM
from typing import Any, Final

from pyxdp_gossip.popbox.agents import LEAVE
from tests.box.situations.events.agents import (
    agents_ended,
    agents_killed,
    agents_ready,
    host_drained,
    udp_maps_filled,
)
from tests.box.situations.events.hosts import (
    announced_when_ready,
    link_is,
    next_hops,
    power_fails,
    power_returns,
    proxy_signalled,
    unreachable_for_long,
)
from tests.box.situations.events.servers import UDP_SETTINGS, udp_servers
from tests.box.situations.runner.judge import lost_with_live_owner
from tests.box.situations.runner.situation import UNTIL_THE_END_S, Clients, Event, Situation, spread
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.servers import RANDOM_PORT

QUIC: Final = Clients("QUIC", "speaks QUIC", 8, pause_s=0.5)
UDP_MIX: Final = (
    *spread(
        QUIC,
        replace(QUIC, name="QUIC, idle", pause_s=UNTIL_THE_END_S),
        replace(QUIC, name="QUIC, greased", is_greased=True),
        replace(QUIC, name="QUIC, new ids", habit="rotates"),
        replace(QUIC, name="QUIC, migrating", habit="migrates", count=12, pause_s=UNTIL_THE_END_S),
        Clients("fixed port", "sends", 12),
    ),
    # These never retransmit, so a lossy path would lose their requests without agents too.
    Clients("one-shot", "sends once", 4),
    Clients("random bytes", "sends once", 4, vip_port=RANDOM_PORT),
)
HOSTS: Final = (1, 2, 3, 4)
WITHDRAWN: Final = next_hops(1, 2, 3)


def of_udp(name: str, sentence: str, *events: Event, **more: Any) -> Situation:
    """Builds a UDP situation.

    The events are delayed by 3 s, so that the clients with a fixed port have sessions by then. Such
    a client gets its session only after two replies that are at least a second apart.
    """
    return Situation(
        f"UDP: {name}",
        sentence,
        tuple(Event(3 + event.at_s, event.do) for event in events),
        clients=more.pop("clients", UDP_MIX),
        before=(udp_servers(*HOSTS),),
        settings={**UDP_SETTINGS, **more.pop("settings", {})},
        **more,
    )


def agents_keep_all(stage: Stage) -> None:
    """Requires with agents that no connection is lost, even one that the control loses too."""
    lost = set(lost_with_live_owner(stage.outcomes, stage.gone))
    stage.expect(not (lost and stage.has_agents), f"connections were lost: {sorted(lost)}")


SITUATIONS: Final = (
    of_udp("nothing happens", "The next hops stay as they are.", Event(0, next_hops(*HOSTS))),
    of_udp(
        "next hops changed",
        "A host is taken out of the next hops, and then another one instead.",
        Event(0, WITHDRAWN),
        Event(2, next_hops(2, 3, 4)),
    ),
    of_udp(
        "network without multicast",
        "The agents are configured with `members`; QUIC clients roam, and clear the fixed bit.",
        Event(0, WITHDRAWN),
        clients=(replace(QUIC, habit="roams", is_greased=True),),
        box={"multicast": False},
        after=(agents_keep_all,),
    ),
    of_udp(
        "agents start for the first time",
        "Clients are connected before any agent starts; the next hops stay.",
        Event(0, agents_ready(*HOSTS)),
        late=HOSTS,
    ),
    of_udp(
        "agents removed and started again",
        "All agents end by Ctrl-C, which removes their maps, and start again.",
        Event(0, agents_ended(LEAVE, *HOSTS)),
        Event(0, agents_ready(*HOSTS)),
    ),
    of_udp(
        "agents stopped and started again",
        "All agents end by SIGTERM, which keeps their maps, and start again.",
        Event(0, agents_ended(SIGTERM, *HOSTS)),
        Event(0, agents_ready(*HOSTS)),
    ),
    of_udp(
        "all agents killed",
        "All agents are killed, then the next hops change.",
        Event(0, agents_killed(*HOSTS)),
        Event(1, WITHDRAWN),
    ),
    of_udp(
        "idle for long",
        "Idle clients outlast `idle_timeout_s = 5`; the next hops stay.",
        Event(6, next_hops(*HOSTS)),
        settings={"gossip": {"idle_timeout_s": 5}},
    ),
    of_udp(
        "servers end",
        "The servers of a host are killed; the router withdraws it 0.5 s later.",
        Event(0, proxy_signalled(SIGKILL, 4)),
        Event(0.5, WITHDRAWN),
    ),
    of_udp(
        "host drained",
        "A host is drained and withdrawn; its UDP sessions end after `idle_timeout_s = 5`.",
        Event(0, host_drained(4)),
        Event(0, WITHDRAWN),
        settle_s=8,
        settings={"gossip": {"idle_timeout_s": 5}},
    ),
    of_udp(
        "host rebooted",
        "A host loses its power and is withdrawn; it boots, and is announced again.",
        Event(0, power_fails(4)),
        Event(0.3, WITHDRAWN),
        Event(2, power_returns(4)),
        Event(2, udp_servers(4)),
        Event(2, announced_when_ready(4)),
    ),
    of_udp(
        "link down for 5 s, withdrawn",
        "A host's link loses its carrier; the router withdraws it until it is back.",
        Event(0, unreachable_for_long(4)),
        Event(0, link_is("down", 4)),
        Event(0.3, WITHDRAWN),
        Event(5, link_is("up", 4)),
        Event(5, next_hops(*HOSTS)),
    ),
    of_udp(
        "maps full",
        "The tables hold 16 sessions, and other clients displace all that the maps have recorded.",
        Event(0, udp_maps_filled),
        settings={"table": {"sessions_v4": 16, "sessions_v6": 16, "clients_udp": 1024}},
    ),
)
