# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations in which the network between the hosts drops packets or is unusual."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from tests.box.situations.events.agents import excuse_all_hosts, setting
from tests.box.situations.events.hosts import (
    next_hops,
    next_hops_by_family,
    next_hops_change,
)
from tests.box.situations.events.network import (
    GOSSIP,
    MULTICAST,
    ONE_IN_TWENTY,
    ONE_PATH_IN_FOUR,
    THREE_IN_TEN,
    TUNNEL,
    hosts_isolated,
    hypervisors_track_connections,
    switch_drops,
)
from tests.box.situations.runner.situation import BUSY, LWIP, MIX, PAUSED, Clients, Event, Situation

ALL: Final = (1, 2, 3, 4)
AVOID_THEN_ONLY_HOST_4: Final = (
    Event(1, next_hops(1, 2, 3)),
    Event(4, excuse_all_hosts),
    Event(4, next_hops(4)),
)
"""Routes all packets to hosts 1 to 3, and then to host 4, which may not have found the others."""
UPLOADS: Final = Clients("uploads", "asks", 20, padding=6000)
LATER: Final = (Event(4, next_hops(1, 2, 3)), Event(7, next_hops(4)))

SITUATIONS: Final = (
    Situation(
        "multicast does not reach one host",
        "From the start, the switch sends no multicast to a host, so it receives no gossip.",
        AVOID_THEN_ONLY_HOST_4,
        before=(switch_drops(MULTICAST, to=(4,)),),
    ),
    Situation(
        "multicast stops reaching one host",
        "The same, but only after all hosts have found each other.",
        (Event(1, switch_drops(MULTICAST, to=(4,), is_excuse=False)), *LATER),
    ),
    Situation(
        "one host is not heard",
        "From the start, the switch drops multicast from a host.",
        AVOID_THEN_ONLY_HOST_4,
        before=(switch_drops(MULTICAST, by=(4,)),),
    ),
    Situation(
        "multicast reaches no host",
        "From the start the switch carries no multicast from host to host.",
        AVOID_THEN_ONLY_HOST_4,
        before=(switch_drops(MULTICAST, to=ALL),),
        settings={"gossip": {"group": "239.192.7.1", "members": ["10.8.0.11"]}},
    ),
    Situation(
        "multicast stops for all hosts",
        "The same, but only after all hosts have found each other.",
        (Event(1, switch_drops(MULTICAST, to=ALL, is_excuse=False)), *LATER),
    ),
    Situation(
        "gossip port filtered on one host",
        "From the start a firewall drops the gossip to and from a host.",
        AVOID_THEN_ONLY_HOST_4,
        before=(switch_drops(GOSSIP, to=(4,), by=(4,)),),
    ),
    Situation(
        "tunnel port filtered on one host",
        "From the start a firewall drops the tunnel's packets to and from a host.",
        AVOID_THEN_ONLY_HOST_4,
        before=(switch_drops(TUNNEL, to=(4,), by=(4,)),),
    ),
    Situation(
        "tunnel port filtered on one host later",
        "The same, but only after all hosts have found each other.",
        (Event(1, switch_drops(TUNNEL, to=(4,), by=(4,))), *AVOID_THEN_ONLY_HOST_4),
    ),
    Situation(
        "hosts cannot reach each other",
        "From the start the switch isolates the hosts: each reaches the router alone.",
        AVOID_THEN_ONLY_HOST_4,
        before=(hosts_isolated,),
    ),
    Situation(
        "hosts lose each other",
        "The same, but only after all hosts have found each other.",
        (Event(1, hosts_isolated), *LATER),
    ),
    Situation(
        "multicast stops after a minute",
        "A switch without a querier forgets the group a minute after the start.",
        (
            Event(60, switch_drops(MULTICAST, to=ALL, is_excuse=False)),
            Event(63, next_hops(1, 2, 3)),
            Event(66, next_hops(4)),
        ),
    ),
    Situation(
        "packets lost between the hosts",
        "The switch loses one packet in twenty between hosts; the next hops change ten times.",
        (
            Event(1, switch_drops(ONE_IN_TWENTY, to=ALL, is_excuse=False)),
            Event(1, next_hops_change(10, 0.5)),
        ),
        may_wait=(PAUSED, LWIP),
    ),
    Situation(
        "many packets lost between the hosts",
        "The switch loses three packets in ten between hosts; then all packets arrive at one host.",
        (
            Event(1, switch_drops(THREE_IN_TEN, to=ALL, is_excuse=False)),
            Event(2, next_hops(1)),
            Event(12, next_hops(2)),
            Event(22, next_hops(3)),
        ),
        may_wait=MIX,
    ),
    Situation(
        "one path between the hosts lost",
        "One of four links of an aggregation drops all packets; then all packets arrive at one "
        "host.",
        (Event(1, switch_drops(ONE_PATH_IN_FOUR, to=ALL, is_excuse=False)), Event(3, next_hops(1))),
        may_wait=(PAUSED, LWIP),
    ),
    Situation(
        "small MTU between the hosts",
        "The switch carries 1500 bytes, so uploads must be cut; the next hops change.",
        (Event(1, next_hops(1, 2, 3)),),
        clients=(UPLOADS,),
    ),
    Situation(
        "small MTU between the hosts, MSS lowered",
        "The same, but the clients are made to send smaller segments.",
        (Event(1, next_hops(1, 2, 3)),),
        clients=(UPLOADS,),
        settings={"dataplane": {"mss": "auto"}},
    ),
    Situation(
        "two POPs on one segment",
        "Hosts 1 and 2 answer IPv4, 3 and 4 IPv6, with the same group, key and host ids, and "
        "another site number; both POPs lose a next hop.",
        (Event(1, next_hops_by_family([1], [3])),),
        clients=(replace(BUSY, name="busy, of the other POP", family=6),),
        problems=("wrong_site",),
        before=(
            next_hops_by_family([1, 2], [3, 4]),
            setting("gossip", {"site": 2}, 3, 4),
            setting("host", {"id": 1}, 3),
            setting("host", {"id": 2}, 4),
        ),
    ),
    Situation(
        "stateful firewall in front of each host",
        "Hosts are virtual machines. Hypervisors drop their answers to packets that came by other "
        "hosts; the next hops change.",
        (Event(1, next_hops(1, 2, 3)),),
        before=(hypervisors_track_connections,),
        may_wait=MIX,
    ),
    Situation(
        "network without multicast",
        "The agents are configured with `members`; the next hops change.",
        (Event(1, next_hops(1, 2, 3)),),
        box={"multicast": False},
    ),
)
