# SPDX-License-Identifier: BSD-2-Clause
"""Defines the types that describe a situation: its hosts, its clients and its timed events."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, Literal

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.distance import Distance

if TYPE_CHECKING:
    from tests.box.situations.runner.stage import Stage

Habit = Literal[
    "asks", "opens", "vanishes", "downloads", "pauses", "uploads", "half-closes",
    "sends", "sends once", "speaks QUIC", "roams", "rotates", "migrates",
]  # fmt: skip
Action = Callable[["Stage"], None]
"""A change to the POP. An action that only affects agents does nothing in the play without them."""

PLAY_TIMEOUT_S: Final = 600
SETTLE_S: Final = 4.0
"""The time to run on after the last event.

Detecting a dead host and checking the owners of its sessions takes a second or two.
"""


@dataclass(frozen=True, slots=True)
class Clients:
    """A group of clients with the same behaviour.

    Each client has one connection at a time, and opens another when it detects that the connection
    has ended.

    Attributes:
        name: The group's name in the results, which is unique within a situation.
        habit: The behaviour of each client:

            * "asks": Sends repeated requests on one connection.
            * "opens": Opens a connection per request, cycling through a few ports, as behind a NAT.
            * "vanishes": Drops the connection without a FIN or a reset after each response, and
              reconnects from the same port.
            * "downloads": Downloads a long file, and sends only ACKs.
            * "pauses": Pauses such a download until the end of the play, with a zero window.
            * "uploads": Uploads to the slow proxy.
            * "half-closes": Sends a FIN after the request, and then waits for the response.
            * "sends": Sends UDP requests from one port.
            * "sends once": Sends each UDP request from a new port, and never retransmits.
            * "speaks QUIC": Sends repeated requests on one QUIC connection.
            * "roams": Uses QUIC, with a new source port for each request.
            * "rotates": Uses QUIC, with a new connection id for each request.
            * "migrates": Uses QUIC, with both a new port and a new connection id for each request.

        pause_s: The pause between a response and the next request.
        ports: The number of source ports that a client cycles through, or 0 for no limit.
        padding: The size in bytes of an extra header that lengthens the request.
        body: The size in bytes of the request's body, which the proxy discards.
        keepalive_s: The interval of TCP keep-alive probes, or 0 for none.
        has_slow_link: Whether the clients are in the namespace behind the slow link.
        is_spread: Whether two clients in three are distant, on the paths of `DISTANT` in turn.
        is_lwip: Whether the clients use lwIP's TCP stack instead of Linux's.
        is_greased: Whether the clients clear QUIC's fixed bit.
        is_http3: Whether the QUIC clients use the server of `xdp_servers.py`.
        last_s: The time over which `many.py` spreads the final requests, or 0 for the usual pace.
        patience_s: The wait after which a client of `many.py` gives up, or 0 for `LIMIT_S`.
    """

    name: str
    habit: Habit
    count: int
    pause_s: float = 0.25
    family: int = 4
    ports: int = 0
    padding: int = 0
    body: int = 0
    vip_port: int = names.VIP_PORT
    keepalive_s: int = 0
    has_slow_link: bool = False
    is_spread: bool = False
    is_lwip: bool = False
    is_greased: bool = False
    is_http3: bool = False
    last_s: float = 0
    patience_s: float = 0

    @property
    def keeps_connection(self) -> bool:
        """Whether one connection would last for the whole play."""
        return self.habit not in ("opens", "vanishes", "half-closes", "sends once")

    @property
    def is_timed(self) -> bool:
        """Whether the waits are compared. They are not if a slow link or proxy causes them."""
        return not self.has_slow_link and self.habit != "uploads"


@dataclass(frozen=True, slots=True)
class Event:
    """An action and its time, in seconds after all clients have their first response."""

    at_s: float
    do: Action


def spread(*groups: Clients) -> tuple[Clients, ...]:
    """Returns the groups with distant clients."""
    return tuple(replace(group, is_spread=True) for group in groups)


SLOW_CLIENT: Final = 2  # The number of the client namespace behind the slow link.
DISTANT: Final = {
    3: Distance(80, jitter_ms=4),
    4: Distance(300, jitter_ms=15),
    5: Distance(80, jitter_ms=4, loss=0.01),
    6: Distance(300, jitter_ms=15, loss=0.01),
}
"""Maps the number of each distant client namespace to its path."""
SPREAD: Final = (1, 3, 4, 1, 5, 6)
"""The namespaces of a spread group's clients, in turn."""
SLOW_PROXY_PORT: Final = 81
UNTIL_THE_END_S: Final = 3600.0

BUSY: Final = Clients("busy", "asks", 40)
DOWNLOADS: Final = Clients("downloads", "downloads", 8, pause_s=0)
IDLE: Final = Clients("idle", "asks", 16, pause_s=UNTIL_THE_END_S)
KEEP_ALIVES: Final = Clients("keep-alives", "asks", 12, pause_s=UNTIL_THE_END_S, keepalive_s=1)
PAUSED: Final = Clients("paused", "pauses", 8)
SLOW_DOWNLOADS: Final = Clients("slow downloads", "downloads", 6, 0, has_slow_link=True)
SLOW_UPLOADS: Final = Clients("slow uploads", "asks", 6, 0, padding=7000, has_slow_link=True)
TO_SLOW_PROXY: Final = Clients("uploads to a slow proxy", "uploads", 8, 3, vip_port=SLOW_PROXY_PORT)
LWIP: Final = Clients("lwIP", "asks", 12, pause_s=UNTIL_THE_END_S, is_lwip=True)
MIX: Final = (
    *spread(BUSY, DOWNLOADS, IDLE, KEEP_ALIVES, PAUSED), SLOW_DOWNLOADS, SLOW_UPLOADS,
    *spread(TO_SLOW_PROXY), LWIP,
)  # fmt: skip
"""The standard clients, which every situation has by default. Half of them are distant."""
VANISHING: Final = Clients("vanishing", "vanishes", 40, pause_s=0.5, ports=1)


@dataclass(frozen=True, slots=True)
class Situation:
    """One situation, played on identical boxes without and with agents.

    Attributes:
        name: A name in an operator's terms, which `--only` also selects by.
        sentence: The description on the results page.
        events: The events, in chronological order.
        clients: The clients that run in addition to `mix`.
        before: The actions that run before the agents start.
        after: The actions that run at the end, to inspect the box before it is removed.
        box: Additional arguments of `Box`.
        settings: The settings of all agents, in addition to the file that `init` writes. The
            results page names them. A service replaces a default one with the same address.
        settle_s: How long the clients keep running after the last event.
        late: The hosts that have no agent until an event starts one.
        is_busy: Whether the situation needs both CPUs, so that no other runs in parallel.
        crowd: The module that runs the clients.
        may_wait: The groups of clients that may wait too long, for a reason in limits.md.
        problems: The problem codes that are expected, besides those that its actions cause
            (`problems.causes`). It is None if an action judges the problems.
        needs_hand_off: Whether the situation is left out of a run without `hand_off`.
        baseline: The name of a situation whose play without agents is identical. A run of both
            makes that play only once.
        timeout_s: The time after which a play is ended without a result.
    """

    name: str
    sentence: str
    events: tuple[Event, ...]
    hosts: int = 4
    clients: tuple[Clients, ...] = ()
    mix: tuple[Clients, ...] = MIX
    before: tuple[Action, ...] = ()
    after: tuple[Action, ...] = ()
    box: Mapping[str, Any] = field(default_factory=dict)
    settings: Mapping[str, Any] = field(default_factory=dict)
    settle_s: float = SETTLE_S
    late: tuple[int, ...] = ()
    is_busy: bool = False
    crowd: str = "tests.box.situations.traffic.crowd"
    may_wait: tuple[Clients, ...] = ()
    problems: tuple[str, ...] | None = ()
    needs_hand_off: bool = False
    baseline: str = ""
    timeout_s: float = PLAY_TIMEOUT_S

    @property
    def scheduled_s(self) -> float:
        """The time from the clients' first responses to their final requests."""
        return max((event.at_s for event in self.events), default=0) + self.settle_s
