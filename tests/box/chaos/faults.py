# SPDX-License-Identifier: BSD-2-Clause
"""Lists the kinds of faults that a chaos run draws from, built from the situations' actions."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from signal import SIGCONT, SIGHUP, SIGSTOP
from typing import Final

from pyxdp_gossip.popbox.agents import LEAVE
from tests.box.situations.events.agents import (
    agents_ended,
    agents_killed,
    agents_signalled,
    agents_started,
)
from tests.box.situations.events.hosts import (
    host_is_frozen,
    link_is,
    power_fails,
    power_returns,
    proxy_crashes,
    proxy_signalled,
    vips_are,
)
from tests.box.situations.events.network import (
    GOSSIP,
    MULTICAST,
    ONE_IN_TWENTY,
    ONE_PATH_IN_FOUR,
    THREE_IN_TEN,
    TUNNEL,
    replies_arrive,
    replies_lost,
    switch_drops,
    switch_recovers,
)
from tests.box.situations.runner.situation import Action
from tests.box.situations.runner.stage import Stage

EVERYTHING: Final = ""
WHOLE_HOST: Final = ("agent", "link", "proxy", "VIPs")


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of fault.

    Attributes:
        name: A description in an operator's terms.
        weight: The relative probability of being drawn.
        parts: The affected parts of a host. Two faults of the same part never overlap.
        lasts_s: The minimum and maximum duration.
        begin: Builds the action that injects the fault on a host. It is None for a change of the
            router's next hops, which the schedule makes itself.
        end: Builds the action that repairs the fault, or is None if the fault has no duration.
        is_pop_wide: Whether the fault affects the whole POP instead of one host.
        isolates_host: Whether the other hosts cannot reach the host during the fault.
        drops_clients: Whether the packets that the router sends to the host are lost.
        drops_replies: Whether the packets that the hosts send to the clients are lost.
        ends_sessions: Whether the fault ends the host's sessions.
        withdrawn_s: The minimum and maximum delay until the router withdraws the host, or None if
            it never does. The host is announced again once the fault is over and its agent is
            ready.
    """

    name: str
    weight: float
    parts: tuple[str, ...]
    lasts_s: tuple[float, float]
    begin: Callable[[int], Action] | None
    end: Callable[[int], Action] | None = None
    is_pop_wide: bool = False
    isolates_host: bool = False
    drops_clients: bool = False
    drops_replies: bool = False
    ends_sessions: bool = False
    withdrawn_s: tuple[float, float] | None = None


def _in_sequence(*actions: Action) -> Action:
    """Combines actions into one action that runs them in order."""

    def act(stage: Stage) -> None:
        for action in actions:
            action(stage)

    return act


def _packet_loss(name: str, weight: float, match: str, *, isolates_host: bool = False) -> Kind:
    """Defines a fault in which the switch drops the matching packets to and from a host."""
    part = name.replace(" ", "_")

    def begin(host: int) -> Action:
        return switch_drops(match, to=(host,), by=(host,), name=f"{part}{host}")

    def end(host: int) -> Action:
        return switch_recovers(f"{part}{host}")

    return Kind(name, weight, (part,), (0.5, 6), begin, end, isolates_host=isolates_host)


NEXT_HOPS: Final = Kind("next hops", 10, (), (0, 0), None, is_pop_wide=True)

KINDS: Final = (
    NEXT_HOPS,
    Kind("agent killed", 3, ("agent",), (0, 8), agents_killed, agents_started),
    Kind(
        "agent frozen",
        3,
        ("agent",),
        (1, 10),
        partial(agents_signalled, SIGSTOP),
        partial(agents_signalled, SIGCONT),
    ),
    Kind("agent upgraded", 2, ("agent",), (0, 4), partial(agents_ended, SIGHUP), agents_started),
    Kind(
        "agent restarted",
        1,
        WHOLE_HOST,
        (0, 1),
        partial(agents_ended, LEAVE),
        agents_started,
        isolates_host=True,
        withdrawn_s=(0, 0),
    ),
    Kind(
        "power fails",
        3,
        WHOLE_HOST,
        (3, 8),
        power_fails,
        lambda host: _in_sequence(power_returns(host), agents_started(host)),
        drops_clients=True,
        ends_sessions=True,
        withdrawn_s=(0.3, 3),
    ),
    Kind(
        "VIPs removed",
        1,
        WHOLE_HOST,
        (2, 6),
        partial(vips_are, "del"),
        partial(vips_are, "add"),
        ends_sessions=True,
        withdrawn_s=(0.3, 1),
    ),
    Kind(
        "link fails",
        3,
        ("link",),
        (0.2, 4),
        partial(link_is, "down"),
        partial(link_is, "up"),
        isolates_host=True,
        drops_clients=True,
    ),
    Kind(
        "link fails, host withdrawn",
        3,
        ("link", "agent"),
        (0.5, 8),
        partial(link_is, "down"),
        partial(link_is, "up"),
        isolates_host=True,
        drops_clients=True,
        withdrawn_s=(0.3, 0.3),
    ),
    Kind(
        "host frozen",
        2,
        WHOLE_HOST,
        (0.5, 8),
        partial(host_is_frozen, is_frozen=True),
        partial(host_is_frozen, is_frozen=False),
        isolates_host=True,
        drops_clients=True,
    ),
    Kind("proxy crashes", 1, ("proxy",), (0, 0), proxy_crashes, ends_sessions=True),
    Kind(
        "proxy hangs",
        1,
        ("proxy",),
        (0.5, 3),
        partial(proxy_signalled, SIGSTOP),
        partial(proxy_signalled, SIGCONT),
    ),
    _packet_loss("parted from other hosts", 2, EVERYTHING, isolates_host=True),
    _packet_loss("tunnel filtered", 1, TUNNEL, isolates_host=True),
    _packet_loss("gossip filtered", 1, GOSSIP),
    _packet_loss("multicast filtered", 1, MULTICAST),
    _packet_loss("one path lost", 1, ONE_PATH_IN_FOUR),
    _packet_loss("few packets lost", 2, ONE_IN_TWENTY),
    _packet_loss("many packets lost", 1, THREE_IN_TEN),
    Kind(
        "answers lost",
        1,
        ("provider",),
        (0.5, 2.5),
        lambda _: replies_lost,
        lambda _: replies_arrive,
        is_pop_wide=True,
        drops_replies=True,
    ),
)
