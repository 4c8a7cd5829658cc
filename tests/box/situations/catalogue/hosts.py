# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations in which the router's next hops, the hosts or the proxies change."""

from __future__ import annotations

from dataclasses import replace
from signal import SIGKILL, SIGSTOP
from typing import Final

from tests.box.situations.events.agents import agents_started_again
from tests.box.situations.events.hosts import (
    address_changes,
    all_withdrawn,
    announced_when_ready,
    host_is_frozen,
    link_flaps,
    link_is,
    next_hops,
    next_hops_change,
    packets_one_by_one,
    power_fails,
    power_returns,
    proxy_drained,
    proxy_signalled,
    unreachable_for_long,
    vips_are,
)
from tests.box.situations.events.network import switch_learns
from tests.box.situations.runner.situation import MIX, Clients, Event, Situation

IPV6: Final = tuple(
    replace(group, name=f"{group.name}, IPv6", family=6, count=group.count // 2)
    for group in MIX
    if not group.is_lwip and group.habit != "uploads"
)
OCCASIONAL: Final = Clients("occasional", "asks", 40, pause_s=3)
KILLED: Final = (Event(1, power_fails(4)), Event(1.3, next_hops(1, 2, 3)))

SITUATIONS: Final = (
    Situation(
        "next hops changed once",
        "A host is removed from the router's next hops, and keeps running.",
        (Event(1, next_hops(1, 2, 3)),),
    ),
    Situation(
        "next hops changed once, IPv6",
        "The same with clients that use IPv6.",
        (Event(1, next_hops(1, 2, 3)),),
        clients=IPV6,
    ),
    Situation(
        "next hops changed eighty times",
        "Hosts are removed, added and re-ordered ten times a second.",
        (Event(1, next_hops_change(80, 0.1)),),
    ),
    Situation(
        "packets spread one by one",
        "The router begins to send each packet to a different host, regardless of its connection.",
        (Event(1, packets_one_by_one),),
    ),
    Situation(
        "host killed",
        "One of four hosts loses its power; the router withdraws it 0.3 s later.",
        KILLED,
    ),
    Situation(
        "host killed, idle clients reset",
        "A host is killed, with `reset_idle_after_s = 1`.",
        KILLED,
        settings={"dataplane": {"reset_idle_after_s": 1}},
    ),
    Situation(
        "host killed in a POP of two",
        "One of two hosts loses its power; the router withdraws it 0.3 s later.",
        (Event(1, power_fails(2)), Event(1.3, next_hops(1))),
        hosts=2,
    ),
    Situation(
        "host killed, withdrawn late",
        "One of four hosts loses its power; the router withdraws it after 3 s.",
        (Event(1, power_fails(4)), Event(4, next_hops(1, 2, 3))),
    ),
    Situation(
        "host killed, withdrawn after six seconds",
        "The same after 6 s. By then its clients send again only every 6 s.",
        (Event(1, power_fails(4)), Event(7, next_hops(1, 2, 3))),
    ),
    Situation(
        "host killed, withdrawn late, next hops changed again",
        "It is withdrawn after 3 s, and the next hops change 5 s later.",
        (
            Event(1, power_fails(4)),
            Event(4, next_hops(1, 2, 3)),
            Event(9, next_hops(2, 3, 1)),
        ),
    ),
    Situation(
        "two of four hosts killed",
        "Half of the POP loses its power; the router withdraws both 0.3 s later.",
        (Event(1, power_fails(3, 4)), Event(1.3, next_hops(1, 2))),
    ),
    Situation(
        "proxy killed",
        "The proxy of a host is killed; the router withdraws the host 0.5 s later.",
        (Event(1, proxy_signalled(SIGKILL, 4)), Event(1.5, next_hops(1, 2, 3))),
    ),
    Situation(
        "host drained",
        "A host is taken out of the next hops; 2 s later its proxy finishes its answers and ends.",
        (Event(1, next_hops(1, 2, 3)), Event(3, proxy_drained(4))),
    ),
    Situation(
        "host drained and rebooted",
        "A host is taken out of the next hops, its proxy finishes, it reboots and returns.",
        (
            Event(1, next_hops(1, 2, 3)),
            Event(2, proxy_drained(4)),
            Event(8, power_fails(4)),
            Event(9, power_returns(4)),
            Event(9, announced_when_ready(4)),
        ),
    ),
    Situation(
        "host killed while it drains",
        "A host is taken out of the next hops, and loses its power while its clients are served.",
        (Event(1, next_hops(1, 2, 3)), Event(3, power_fails(4))),
    ),
    Situation(
        "host rebooted, never withdrawn",
        "A host loses its power for a second; the router sends packets there all the time.",
        (Event(1, power_fails(4)), Event(2, power_returns(4)), Event(2, announced_when_ready(4))),
    ),
    Situation(
        "whole POP rebooted",
        "Both hosts lose their power, boot, and are announced once they are ready.",
        (
            Event(1, power_fails(1, 2)),
            Event(1, all_withdrawn("unreachable")),
            Event(3, power_returns(1, 2)),
            Event(3, announced_when_ready(1, 2)),
        ),
        hosts=2,
        is_busy=True,  # Each host needs a CPU of its own to start, as it has in a real POP.
    ),
    Situation(
        "withdrawn host frozen",
        "A host is taken out of the next hops; then it is paused for 3 s, as in a migration.",
        (
            Event(1, next_hops(1, 2, 3)),
            Event(2, unreachable_for_long(4)),
            Event(2, host_is_frozen(4, True)),
            Event(5, host_is_frozen(4, False)),
        ),
    ),
    Situation(
        "link flaps",
        "The link of a host fails five times for 0.3 s; the router does not notice.",
        (Event(1, link_flaps(4, 5, 0.3)),),
    ),
    Situation(
        "link fails, and the switch floods",
        "The link of a host fails for 4 s; the switch forgets the host, and floods its packets.",
        (Event(1, link_is("down", 4)), Event(5, link_is("up", 4))),
        before=(switch_learns(4),),
    ),
    Situation(
        "host removes its VIPs",
        "A host takes the VIPs off its loopback; the router withdraws it 0.3 s later.",
        (Event(1, vips_are("del", 4)), Event(1.3, next_hops(1, 2, 3))),
    ),
    Situation(
        "host's address changes",
        "DHCP gives a host another address, and its agent ends and is started again; 75 s later, "
        "when no neighbour remembers the old one, the next hops change twice.",
        (
            Event(1, address_changes(4)),
            Event(10, agents_started_again(4)),
            Event(76, next_hops(1, 2, 3)),
            Event(79, next_hops(4)),
        ),
    ),
    Situation(
        "proxy hangs",
        "The proxy of a host stands still; the router withdraws the host 1 s later, before most "
        "clients ask again.",
        (Event(1, proxy_signalled(SIGSTOP, 4)), Event(2, next_hops(1, 2, 3))),
        clients=(OCCASIONAL,),
        may_wait=(OCCASIONAL, *MIX),
    ),
)
