# SPDX-License-Identifier: BSD-2-Clause
"""Situations with as many connections as a POP of real proxies has."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from signal import SIGHUP, SIGKILL
from typing import Any, Final

from pyxdp_gossip.popbox import names
from tests.box.situations.agent_events import agents_ended, agents_killed, agents_started
from tests.box.situations.events import (
    all_withdrawn,
    next_hops,
    power_fails,
    power_returns,
    proxy_drained,
    proxy_signalled,
)
from tests.box.situations.many import route_scripts
from tests.box.situations.situation import (
    PAUSED,
    UNTIL_THE_END_S,
    Action,
    Clients,
    Event,
    Situation,
)
from tests.box.situations.stage import Stage
from tests.waiting import wait_for

CLIENTS: Final = 100_000
WORKERS: Final = 8
"""Of nginx on each host: two hosts that are left have all clients."""
ALL: Final = Clients("crowd", "asks", CLIENTS, pause_s=15)
ALL6: Final = replace(ALL, family=6)
TABLE: Final = {"sessions_v4": 2 * CLIENTS, "sessions_v6": 2 * CLIENTS}
"""For all clients and, for a minute, what they had with a host that died."""


def clients_have_addresses(stage: Stage) -> None:
    """A client has 60,000 ports to a VIP from each of its addresses."""
    router, clients = route_scripts()
    stage.box.run_in(stage.box.router_namespace(), ["sh", "-e", "-s"], router)
    stage.box.run_in(stage.box.client_namespace(1), ["sh", "-e", "-s"], clients)


ORPHANS_MAX: Final = 80_000  # leaves room for those of two dead hosts, with 24 GiB of memory


def earlier_sockets_are_gone(_stage: Stage) -> None:
    """All hosts are one machine here, with one limit of sockets whose program ended
    (net.ipv4.tcp_max_orphans). Those of the play before last for minutes."""
    wait_for(lambda: orphans() < ORPHANS_MAX, "the end of orphaned sockets")


def orphans() -> int:
    """Sockets whose program ended, and which the kernel keeps for what is under way."""
    counted = Path("/proc/net/sockstat").read_text()
    return int(counted.partition("orphan ")[2].split()[0])


LINK: Final = "tbf rate 60mbit burst 15kb limit 64mb"
MASK_BITS: Final = 32  # a longer mask of processors needs commas


def links_have_queues(stage: Stage) -> None:
    """Both ends of each host's link, as those of a network card have. All hosts are one machine
    here: what thousands of sockets send at once when a proxy ends would overflow its backlog of
    received packets, and a reset is sent only once."""
    box = stage.box
    for host in box.host_ids:
        ends = ((box.host_namespace(host), "eth0"), (box.router_namespace(), names.host_port(host)))
        for namespace, device in ends:
            box.run_in(namespace, ["sh", "-ec", f"tc qdisc replace dev {device} root {LINK}"])


def clients_use_all_processors(stage: Stage) -> None:
    """Both ends of the clients' link spread its packets, as a network card does (RPS). Otherwise
    one processor gets all the strays of a failure, and its backlog overflows."""
    box, mask = stage.box, f"{(1 << min(os.cpu_count() or 1, MASK_BITS)) - 1:x}"
    ends = ((box.client_namespace(1), "eth0"), (box.router_namespace(), names.client_port(1)))
    for namespace, device in ends:
        setting = f"/sys/class/net/{device}/queues/rx-0/rps_cpus"
        script = f"mount -t sysfs sysfs /sys; echo {mask} > {setting}"
        box.run_in(namespace, ["unshare", "--mount", "sh", "-ec", script])


def switch_filters_nothing(stage: Stage) -> None:
    """Where br_netfilter is loaded, a bridge gives each packet to netfilter, at the hosts' cost."""
    switch = "/proc/sys/net/bridge/bridge-nf-call-ip"
    script = f"for one in {switch}*; do [ ! -e $one ] || echo 0 > $one; done"
    stage.box.run_in(stage.box.router_namespace(), ["sh", "-ec", script])


def hosts_are_busy(stage: Stage) -> None:
    """Two of the hosts have other work, for each processor one process that never rests."""
    for number in range(os.cpu_count() or 1):
        stage.box.start_on_host(
            1 + number % 2, f"work-{number}", ["sh", "-c", "while :; do :; done"]
        )


def of_size(
    name: str,
    sentence: str,
    *events: Event,
    clients: Clients = ALL,
    before: tuple[Action, ...] = (hosts_are_busy,),
    **more: Any,
) -> Situation:
    """The situation of this name, as a busy POP with 100,000 connections meets it."""
    return Situation(
        f"real size: {name}",
        sentence,
        events,
        clients=(clients,),
        before=(
            earlier_sockets_are_gone,
            clients_have_addresses,
            links_have_queues,
            clients_use_all_processors,
            switch_filters_nothing,
            *before,
        ),
        box={"workers": WORKERS, **more.pop("box", {})},
        settings={"table": TABLE, **more.pop("settings", {})},
        settle_s=more.pop("settle_s", 10),
        is_busy=True,
        crowd="tests.box.situations.many",
        **more,
    )


def agents_upgraded(*hosts: int) -> Iterator[Event]:
    """One after the other, every four seconds."""
    for host in hosts:
        yield Event(4 * host - 3, agents_ended(SIGHUP, host))
        yield Event(4 * host - 3, agents_started(host))


HOSTS: Final = (1, 2, 3, 4)
WITHDRAWN: Final = next_hops(1, 2, 3)
SITUATIONS: Final = (
    of_size(
        "next hops changed",
        "A host is taken out of the router's next hops, and returns.",
        Event(1, WITHDRAWN),
        Event(11, next_hops(*HOSTS)),
    ),
    of_size(
        "next hops changed; IPv6, no multicast",
        "The same with clients that speak IPv6; the agents are configured with `members`.",
        Event(1, WITHDRAWN),
        Event(11, next_hops(*HOSTS)),
        clients=ALL6,
        box={"multicast": False},
    ),
    of_size(
        "next hops changed; XDP program alone",
        'The same without AF_XDP loops (`plane = "xdp"`).',
        Event(1, WITHDRAWN),
        Event(11, next_hops(*HOSTS)),
        settings={"dataplane": {"plane": "xdp"}},
    ),
    of_size(
        "host killed",
        "One of four hosts loses its power; the router withdraws it 0.3 s later.",
        Event(1, power_fails(4)),
        Event(1.3, WITHDRAWN),
    ),
    of_size(
        "host killed; idle clients reset",
        "The same with `reset_idle_after_s = 3`, on hosts without other work.",
        Event(1, power_fails(4)),
        Event(1.3, WITHDRAWN),
        before=(),
        settings={"dataplane": {"reset_idle_after_s": 3}},
    ),
    of_size(
        "host killed; its 15,000 clients send at once",
        "A host with 15,000 idle clients is killed; they all send within 2 s of its withdrawal.",
        Event(1, power_fails(4)),
        Event(1.3, WITHDRAWN),
        clients=replace(ALL, count=15_000, pause_s=UNTIL_THE_END_S, last_s=2),
        before=(next_hops(4),),
        settle_s=0,
    ),
    of_size(
        "host killed; IPv6, no multicast",
        "A host is killed, with clients that speak IPv6; the agents are configured with `members`.",
        Event(1, power_fails(4)),
        Event(1.3, WITHDRAWN),
        clients=ALL6,
        box={"multicast": False},
    ),
    of_size(
        "host killed; XDP program alone",
        'The same without AF_XDP loops (`plane = "xdp"`).',
        Event(1, power_fails(4)),
        Event(1.3, WITHDRAWN),
        settings={"dataplane": {"plane": "xdp"}},
    ),
    of_size(
        "host killed; one agent was dead already",
        "The agent of a host is killed and does not come back; then another host loses its power.",
        Event(1, agents_killed(1)),
        Event(5, power_fails(4)),
        Event(5.3, WITHDRAWN),
        may_wait=(PAUSED,),
    ),
    of_size(
        "host killed; its clients arrive where no agent runs",
        "The same, but the router sends the dead host's clients to the host without an agent.",
        Event(1, agents_killed(3)),
        Event(5, power_fails(4)),
        Event(5.3, WITHDRAWN),
        may_wait=(PAUSED,),
    ),
    of_size(
        "two of four hosts killed",
        "Half of the POP loses its power; the router withdraws both 0.3 s later.",
        Event(1, power_fails(3, 4)),
        Event(1.3, next_hops(1, 2)),
    ),
    of_size(
        "host killed; withdrawn late",
        "One of four hosts loses its power; the router withdraws it after 3 s.",
        Event(1, power_fails(4)),
        Event(4, WITHDRAWN),
    ),
    of_size(
        "host drained",
        "A host is taken out of the next hops; 2 s later its proxy finishes its answers and ends.",
        Event(1, WITHDRAWN),
        Event(3, proxy_drained(4)),
    ),
    of_size(
        "proxy killed",
        "The proxy of a host is killed, and all of its clients connect again at once.",
        Event(1, proxy_signalled(SIGKILL, 4)),
        Event(1.5, WITHDRAWN),
    ),
    of_size(
        "agent killed",
        "The agent of a host is killed, then the router takes the host out of its next hops.",
        Event(1, agents_killed(4)),
        Event(2, WITHDRAWN),
    ),
    of_size(
        "all agents restarted in turn",
        "One agent after the other ends for an upgrade and starts again; next hops change.",
        *agents_upgraded(1, 2, 3),
        Event(10, next_hops(3, 2, 1)),
        *agents_upgraded(4),
        Event(16, next_hops(*HOSTS)),
    ),
    of_size(
        "whole POP rebooted",
        "All hosts lose their power, and are announced again after 6.5 s. Clients ask every 45 to "
        "90 s.",
        Event(36, power_fails(*HOSTS)),  # by then they begin to ask
        Event(36, all_withdrawn("unreachable")),
        Event(37, power_returns(*HOSTS)),
        Event(37, links_have_queues),  # the links are new, too
        Event(37, agents_started(*HOSTS)),  # four on one machine need longer than one elsewhere
        Event(42.5, next_hops(*HOSTS)),
        Event(42.5, hosts_are_busy),
        # All connect again. At a faster pace, two slow processors fall behind with agents.
        clients=replace(ALL, pause_s=45),
    ),
)
