# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations with as many connections as a production POP has."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from signal import SIGHUP, SIGKILL
from typing import Any, Final

from pyxdp_gossip.popbox import names
from tests.box.situations.events.agents import agents_ended, agents_killed, agents_started
from tests.box.situations.events.hosts import (
    all_withdrawn,
    next_hops,
    power_fails,
    power_returns,
    proxy_drained,
    proxy_signalled,
)
from tests.box.situations.runner.situation import (
    PAUSED,
    UNTIL_THE_END_S,
    Action,
    Clients,
    Event,
    Situation,
)
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.many import route_scripts
from tests.waiting import wait_for

CLIENTS: Final = 100_000
WORKERS: Final = 8
"""The number of nginx workers per host, enough for two surviving hosts to serve all clients."""
ALL: Final = Clients("crowd", "asks", CLIENTS, pause_s=15)
ALL6: Final = replace(ALL, family=6)


def clients_have_addresses(stage: Stage) -> None:
    """Routes many source addresses to the client, because one address has only 60,000 ports."""
    router, clients = route_scripts()
    stage.box.run_in(stage.box.router_namespace(), ["sh", "-e", "-s"], router)
    stage.box.run_in(stage.box.client_namespace(1), ["sh", "-e", "-s"], clients)


# A play starts only when the machine has fewer orphaned sockets than this. On a machine with 24 GiB
# of memory, the kernel's limit on orphans then has room for the sockets of two dead hosts.
ORPHANS_MAX: Final = 80_000


def earlier_sockets_are_gone(_stage: Stage) -> None:
    """Waits until enough orphaned sockets of the previous play are gone, which can take minutes.

    All hosts share one kernel, and therefore one limit on orphans (net.ipv4.tcp_max_orphans).
    """
    wait_for(lambda: orphans() < ORPHANS_MAX, "the end of orphaned sockets")


def orphans() -> int:
    """Returns the number of orphans: TCP sockets that the kernel keeps after their process left."""
    counted = Path("/proc/net/sockstat").read_text()
    return int(counted.partition("orphan ")[2].split()[0])


LINK: Final = "tbf rate 60mbit burst 15kb limit 64mb"
# The most CPUs in an RPS mask. sysfs needs commas between the 32-bit words of a longer mask.
MASK_BITS: Final = 32


def links_have_queues(stage: Stage) -> None:
    """Adds a rate-limited queue to both ends of each host's link, as a real NIC has.

    When a proxy exits, thousands of its sockets send at once. All hosts share one machine, so
    without the queues that burst would overflow the machine's receive backlog. A reset that is
    dropped there is never retransmitted.
    """
    box = stage.box
    for host in box.host_ids:
        ends = ((box.host_namespace(host), "eth0"), (box.router_namespace(), names.host_port(host)))
        for namespace, device in ends:
            box.run_in(namespace, ["sh", "-ec", f"tc qdisc replace dev {device} root {LINK}"])


def clients_use_all_processors(stage: Stage) -> None:
    """Spreads the packets on both ends of the clients' link over all CPUs (RPS), as a NIC would.

    Otherwise one CPU receives all strays after a failure, and its backlog overflows.
    """
    box, mask = stage.box, f"{(1 << min(os.cpu_count() or 1, MASK_BITS)) - 1:x}"
    ends = ((box.client_namespace(1), "eth0"), (box.router_namespace(), names.client_port(1)))
    for namespace, device in ends:
        setting = f"/sys/class/net/{device}/queues/rx-0/rps_cpus"
        script = f"mount -t sysfs sysfs /sys; echo {mask} > {setting}"
        box.run_in(namespace, ["unshare", "--mount", "sh", "-ec", script])


def switch_filters_nothing(stage: Stage) -> None:
    """Stops br_netfilter from passing bridged packets to netfilter, which costs the hosts CPU."""
    switch = "/proc/sys/net/bridge/bridge-nf-call-ip"
    script = f"for file in {switch}*; do [ ! -e $file ] || echo 0 > $file; done"
    stage.box.run_in(stage.box.router_namespace(), ["sh", "-ec", script])


def hosts_are_busy(stage: Stage) -> None:
    """Starts one busy loop per CPU, shared between hosts 1 and 2, to simulate other work."""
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
    """Builds a situation on a busy POP, by default with 100,000 connections."""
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
        settle_s=more.pop("settle_s", 10),
        is_busy=True,
        crowd="tests.box.situations.traffic.many",
        **more,
    )


def agents_upgraded(*hosts: int) -> Iterator[Event]:
    """Yields events that restart the hosts' agents one at a time, four seconds apart."""
    for host in hosts:
        yield Event(4 * host - 3, agents_ended(SIGHUP, host))
        yield Event(4 * host - 3, agents_started(host))


HOSTS: Final = (1, 2, 3, 4)
WITHDRAWN: Final = next_hops(1, 2, 3)
MOVED_TO_NO_AGENT: Final = (
    Event(1, agents_killed(3)),
    Event(5, power_fails(4)),
    Event(5.3, WITHDRAWN),
)
REBOOT: Final = (
    Event(36, power_fails(*HOSTS)),  # The first pauses are ending, so requests are flowing.
    Event(36, all_withdrawn("unreachable")),
    Event(37, power_returns(*HOSTS)),
    Event(37, links_have_queues),  # The reboot has recreated the links.
    # The agents are started right away, because four of them on one machine are slow to start.
    Event(37, agents_started(*HOSTS)),
    Event(42.5, next_hops(*HOSTS)),
)
# All clients reconnect after a reboot. With a pause below 45 s, a machine with two slow CPUs cannot
# keep up with them in the play with agents.
RARELY_ASKING: Final = replace(ALL, pause_s=45)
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
        "next hops changed; AF_XDP loops",
        'The same with `plane = "xsk"`.',
        Event(1, WITHDRAWN),
        Event(11, next_hops(*HOSTS)),
        settings={"dataplane": {"plane": "xsk"}},
        baseline="real size: next hops changed",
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
        "host killed; AF_XDP loops",
        'The same with `plane = "xsk"`.',
        Event(1, power_fails(4)),
        Event(1.3, WITHDRAWN),
        settings={"dataplane": {"plane": "xsk"}},
        baseline="real size: host killed",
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
        *MOVED_TO_NO_AGENT,
        may_wait=(PAUSED,),
        baseline="real size: host killed; one agent was dead already",
    ),
    of_size(
        "host killed; its clients arrive where no agent runs; no other work",
        "The same without the busy loop that each CPU otherwise runs.",
        *MOVED_TO_NO_AGENT,
        before=(),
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
        *REBOOT,
        Event(42.5, hosts_are_busy),
        clients=RARELY_ASKING,
    ),
    of_size(
        "whole POP rebooted; no other work",
        "The same without the busy loops.",
        *REBOOT,
        clients=RARELY_ASKING,
        before=(),
    ),
)
