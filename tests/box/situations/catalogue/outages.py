# SPDX-License-Identifier: BSD-2-Clause
"""Lists temporary outages. All hosts keep their sockets, so a client survives unless reset."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import Final

from pyxdp_gossip.config.dataplane import GRACE_PERIOD_S
from tests.box.situations.events.hosts import (
    all_withdrawn,
    host_is_frozen,
    link_is,
    next_hops,
    port_forwards,
    unreachable_for_long,
)
from tests.box.situations.runner.situation import Action, Event, Situation

DURATIONS_S: Final = (0.5, 2, 5, 20)
BEGIN_S: Final = 1.0
DETECTION_S: Final = 0.3  # The time that the router needs to detect a failure, as with BFD.
PORTS_APART_S: Final = {0.5: 2.5, 2: 3, 5: 3, 20: 3}
"""Maps the duration of a switch outage to the delay between the recovery of one port and the next.

The clients retransmit 6 to 7.5 s and 13 to 14.5 s into an outage, and no port may recover in those
periods. Otherwise chance would decide whether a retransmission gets through, and so which play has
the longer waits.
"""
SWITCH_HOSTS: Final = (1, 2, 3)


def _situation(
    name: str, sentence: str, events: list[Event], is_withdrawn: bool, hosts: int
) -> Situation:
    router = "withdraws each host until it is back" if is_withdrawn else "does not notice"
    return Situation(
        f"{name}, withdrawn" if is_withdrawn else name,
        f"{sentence}; the router {router}.",
        tuple(sorted(events, key=lambda event: event.at_s)),
        hosts=hosts,
    )


def _excuse(host: int, seconds: float) -> list[Event]:
    return [Event(BEGIN_S, unreachable_for_long(host))] if seconds >= GRACE_PERIOD_S else []


def _of_one_host(
    name: str, sentence: str, actions: tuple[Action, Action], seconds: float, is_withdrawn: bool
) -> Situation:
    begin, end = actions
    events = [*_excuse(4, seconds), Event(BEGIN_S, begin), Event(BEGIN_S + seconds, end)]
    if is_withdrawn:
        events.append(Event(BEGIN_S + DETECTION_S, next_hops(1, 2, 3)))
        events.append(Event(BEGIN_S + seconds, next_hops(1, 2, 3, 4)))
    return _situation(f"{name} for {seconds:g} s", sentence, events, is_withdrawn, hosts=4)


def _of_the_switch(seconds: float, is_withdrawn: bool) -> Situation:
    apart_s = PORTS_APART_S[seconds]
    events = [Event(BEGIN_S + DETECTION_S, all_withdrawn("blackhole"))] if is_withdrawn else []
    for earlier, host in enumerate(SWITCH_HOSTS):
        away_s = seconds + earlier * apart_s
        events += _excuse(host, away_s)
        events.append(Event(BEGIN_S, port_forwards(host, False)))
        events.append(Event(BEGIN_S + away_s, port_forwards(host, True)))
        if is_withdrawn:
            events.append(Event(BEGIN_S + away_s, next_hops(*SWITCH_HOSTS[:host])))
    sentence = f"The switch restarts, and then its three ports return {apart_s} s apart"
    name = f"switch down for {seconds:g} s"
    return _situation(name, sentence, events, is_withdrawn, hosts=len(SWITCH_HOSTS))


def _situations() -> Iterator[Situation]:
    cases = list(product(DURATIONS_S, (False, True)))
    link = link_is("down", 4), link_is("up", 4)
    frozen = host_is_frozen(4, True), host_is_frozen(4, False)
    for case in cases:
        yield _of_one_host("link down", "A host's link loses its carrier", link, *case)
    for case in cases:
        yield _of_one_host("host frozen", "A virtual machine is paused", frozen, *case)
    for case in cases:
        yield _of_the_switch(*case)


SITUATIONS: Final = tuple(_situations())
