# SPDX-License-Identifier: BSD-2-Clause
"""Lists the situations in which agents exit, freeze, start late or are configured differently."""

from __future__ import annotations

from signal import SIGHUP, SIGSTOP, SIGTERM
from typing import Final

from pyxdp_gossip.popbox.agents import LEAVE
from tests.box.situations.events.agents import (
    agent_crashes_again_and_again,
    agent_out_of_memory,
    agents_ended,
    agents_killed,
    agents_signalled,
    agents_started,
    another_key,
    excuse_all_hosts,
    key_rotated,
    service_missing,
    setting,
    unrecognized_host,
)
from tests.box.situations.events.hosts import link_is, next_hops, power_fails
from tests.box.situations.events.network import clients_far_away, replies_arrive, replies_lost
from tests.box.situations.runner.situation import MIX, PAUSED, VANISHING, Event, Situation

WITHDRAWN: Final = Event(2, next_hops(1, 2, 3))
REORDERED: Final = Event(2, next_hops(4, 1, 2, 3))
WITHDRAWN_AT_ONCE: Final = Event(1, next_hops(1, 2, 3))
ONE_LEFT: Final = Event(2, next_hops(4))
KILLED_THEN_LINK_DOWN: Final = (
    Event(1, agents_killed(4)),
    Event(3, link_is("down", 4)),
    Event(4.5, link_is("up", 4)),
)
REPLIES_LOST: Final = (
    Event(2.5, next_hops(1)),
    Event(5, replies_lost),
    Event(7.2, replies_arrive),
)

SITUATIONS: Final = (
    Situation(
        "agent killed",
        "The agent of a host is killed, then the router takes the host out of its next hops.",
        (Event(1, agents_killed(4)), WITHDRAWN),
    ),
    Situation(
        "all agents killed",
        "All agents are killed at once, then the next hops change.",
        (Event(1, agents_killed(1, 2, 3, 4)), WITHDRAWN),
    ),
    Situation(
        "agent frozen",
        "The agent of a host stands still (SIGSTOP), then all packets arrive at this host.",
        (Event(1, agents_signalled(SIGSTOP, 4)), ONE_LEFT),
        may_wait=(PAUSED,),
    ),
    Situation(
        "agent out of memory",
        "The agent of a host needs memory and gets none; then all packets arrive at this host.",
        (Event(1, agent_out_of_memory(4)), ONE_LEFT),
    ),
    Situation(
        "agent stopped by SIGTERM",
        "The agent of a host stops, and its programs stay; the next hops change, and the host "
        "stays in them.",
        (Event(1, agents_ended(SIGTERM, 4)), REORDERED),
    ),
    Situation(
        "agent stopped by SIGTERM while its sessions live on strays",
        "A host is taken out of the next hops; a second later its agent stops for good.",
        (Event(1, next_hops(1, 2, 3)), Event(2, agents_ended(SIGTERM, 4))),
    ),
    Situation(
        "all agents stopped by SIGTERM",
        "All agents stop, and their programs stay; then the next hops change.",
        (Event(1, agents_ended(SIGTERM, 1, 2, 3, 4)), Event(6, next_hops(1, 2, 3))),
    ),
    Situation(
        "agent stopped by Ctrl-C",
        "The agent of a host leaves the POP; the next hops change, and the host stays in them.",
        (Event(1, agents_ended(LEAVE, 4)), Event(1, excuse_all_hosts), REORDERED),
    ),
    Situation(
        "agent stopped by Ctrl-C while its sessions live on strays",
        "A host is taken out of the next hops; a second later its agent leaves for good.",
        (Event(1, next_hops(1, 2, 3)), Event(2, agents_ended(LEAVE, 4))),
    ),
    Situation(
        "agent stopped by SIGHUP while its sessions live on strays",
        "A host is taken out of the next hops; a second later its agent ends for an upgrade that "
        "never comes.",
        (Event(1, next_hops(1, 2, 3)), Event(2, agents_ended(SIGHUP, 4))),
    ),
    Situation(
        "agents on half of the hosts",
        "Two of four hosts have an agent; the next hops change.",
        (Event(0, excuse_all_hosts), WITHDRAWN),
        late=(3, 4),
        problems=("unowned_strays",),  # Hosts outside the POP do serve its VIP.
    ),
    Situation(
        "all agents stopped by Ctrl-C",
        "pyxdp-gossip is removed from all hosts in use; then the next hops change.",
        (
            Event(1, agents_ended(LEAVE, 1, 2, 3, 4)),
            Event(1, excuse_all_hosts),
            Event(6, next_hops(1, 2, 3)),
        ),
    ),
    Situation(
        "all agents restarted in turn",
        "One agent after the other ends for an upgrade and starts again; next hops change.",
        (
            *(
                Event(2 * host - 1, act)
                for host in (1, 2, 3, 4)
                for act in (agents_ended(SIGHUP, host), agents_started(host))
            ),
            Event(8, next_hops(1, 2, 3)),
        ),
    ),
    Situation(
        "all agents restarted at once",
        "An upgrade by night ends all agents and starts them again; next hops change meanwhile.",
        (
            Event(1, agents_ended(SIGHUP, 1, 2, 3, 4)),
            Event(1, agents_started(1, 2, 3, 4)),
            Event(2, next_hops(1, 2, 3)),
            Event(4, next_hops(4, 3, 2, 1)),
        ),
    ),
    Situation(
        "all agents frozen",
        "All agents stand still (SIGSTOP), as on hosts without a processor to spare; next hops "
        "change.",
        (Event(1, agents_signalled(SIGSTOP, 1, 2, 3, 4)), WITHDRAWN),
        may_wait=(PAUSED,),
    ),
    Situation(
        "agent crashes again and again",
        "The agent of a host is killed and started six times, and the next hops change meanwhile.",
        (WITHDRAWN_AT_ONCE, Event(1, agent_crashes_again_and_again(1)), Event(8, next_hops(1))),
    ),
    Situation(
        "agent restarted with other table sizes",
        "It copies its sessions into new tables; then all packets arrive at its host.",
        (
            Event(1, agents_ended(SIGHUP, 4)),
            Event(1, setting("table", {"sessions_v4": 32768}, 4)),
            Event(1, agents_started(4)),
            Event(5, next_hops(4)),
        ),
    ),
    Situation(
        "more sessions than the tables hold",
        "The tables have room for 16 sessions; the next hops change.",
        (WITHDRAWN_AT_ONCE,),
        settings={"table": {"sessions_v4": 16, "sessions_v6": 16}},
        problems=("table_full",),
    ),
    Situation(
        "host killed, and one agent was dead already",
        "The agent of a host is killed and does not come back; then another host loses its power.",
        (Event(1, agents_killed(1)), Event(3, power_fails(4)), Event(3.3, next_hops(1, 2, 3))),
        may_wait=(PAUSED,),
    ),
    Situation(
        "host killed, and an agent stops in the grace period",
        "A host loses its power. While its clients wait for their reset, the agent of another "
        "host ends for an upgrade.",
        (
            Event(1, power_fails(4)),
            Event(1.3, next_hops(1)),
            Event(3.4, agents_ended(SIGHUP, 1)),
        ),
    ),
    Situation(
        "host killed, and all agents were dead already",
        "All agents are killed and do not come back; then a host loses its power.",
        (
            Event(1, agents_killed(1, 2, 3, 4)),
            Event(3, power_fails(4)),
            Event(3.3, next_hops(1, 2, 3)),
        ),
        may_wait=MIX,
    ),
    Situation(
        "host killed, and all agents were frozen",
        "All agents stand still (SIGSTOP); then a host loses its power.",
        (
            Event(1, agents_signalled(SIGSTOP, 1, 2, 3, 4)),
            Event(3, power_fails(4)),
            Event(3.3, next_hops(1, 2, 3)),
        ),
        may_wait=MIX,
    ),
    Situation(
        "service missing in one configuration",
        "The agent of a host does not know the service; the next hops change.",
        (WITHDRAWN_AT_ONCE, Event(4, excuse_all_hosts), Event(4, next_hops(4))),
        before=(service_missing(4),),
    ),
    Situation(
        "another group on one host",
        "The agent of a host has another multicast group than the others; the next hops change.",
        (WITHDRAWN_AT_ONCE, Event(4, excuse_all_hosts), Event(4, next_hops(4))),
        before=(setting("gossip", {"group": "239.192.7.9"}, 4), unrecognized_host(4)),
    ),
    Situation(
        "another tunnel format on one host",
        "A host sends Geneve, the others GUE; the next hops change.",
        (WITHDRAWN_AT_ONCE, Event(4, excuse_all_hosts), Event(4, next_hops(4))),
        before=(setting("dataplane", {"encapsulation": "geneve"}, 4), unrecognized_host(4)),
    ),
    Situation(
        "two hosts with one id",
        "The agent of a fourth host starts with the id of the first; the router knows three hosts.",
        (Event(1, agents_started(4)), Event(3, next_hops(2, 3))),
        before=(next_hops(1, 2, 3), setting("host", {"id": 1}, 4)),
        late=(4,),
    ),
    Situation(
        "wrong key on one host",
        "A host has another key than the others; the next hops change.",
        (Event(1, next_hops(1, 2, 3)),),
        before=(another_key(4),),
    ),
    Situation(
        "key rotated",
        "All hosts get a second key, then it is the first, then the only one; next hops change.",
        (Event(1, next_hops(1, 2, 3)), Event(1, key_rotated), Event(6, next_hops(2, 3, 4))),
    ),
    Situation(
        "agent killed, and its host's link fails",
        "The agent of a host is killed, the host's link fails for 1.5 s; 5.5 s later all packets "
        "arrive at this host.",
        (*KILLED_THEN_LINK_DOWN, Event(10, next_hops(4))),
    ),
    Situation(
        "agent killed, and its host's link fails, host withdrawn",
        "The same, and the router takes the host out of its next hops.",
        (*KILLED_THEN_LINK_DOWN, Event(10, next_hops(1, 2, 3))),
    ),
    Situation(
        "agent killed, and answers are lost",
        "The agent of a host is killed, all packets arrive at this host, and the clients' provider "
        "loses the answers for 2.2 s.",
        (Event(1, agents_killed(1)), *REPLIES_LOST),
        before=(clients_far_away,),
    ),
    Situation(
        "agent frozen, and answers are lost",
        "The same with an agent that stands still (SIGSTOP).",
        (Event(1, agents_signalled(SIGSTOP, 1)), *REPLIES_LOST),
        before=(clients_far_away,),
        may_wait=(PAUSED,),
    ),
    Situation(
        "agent killed, another host killed, and clients come back",
        "The agent of a host is killed, another host loses its power, and its clients come to the "
        "first one from the same ports.",
        (Event(1, agents_killed(1)), Event(3, power_fails(4)), Event(3.3, next_hops(1))),
        clients=(VANISHING,),
        may_wait=(PAUSED,),
    ),
)
