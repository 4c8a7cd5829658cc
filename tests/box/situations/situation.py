# SPDX-License-Identifier: BSD-2-Clause
"""The words in which a situation is written down: its hosts, its clients, and what happens when."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Literal

from pyxdp_gossip.popbox import names

if TYPE_CHECKING:
    from tests.box.situations.stage import Stage

Habit = Literal[
    "asks", "opens", "vanishes", "downloads", "pauses", "uploads", "half-closes",
    "sends", "sends once", "speaks QUIC", "roams", "rotates", "migrates",
]  # fmt: skip
Action = Callable[["Stage"], None]
"""Something that happens to the POP; what concerns agents alone does nothing without them."""

SETTLE_S: Final = 4.0
"""After the last event: a host is declared dead, asked about and denied in a second or two."""


@dataclass(frozen=True, slots=True)
class Clients:
    """Clients of one habit. Each has one connection at a time, and opens another when it was told
    that the first has ended.

    Attributes:
        name: what they are called in the results; unique in a situation.
        habit: "asks" again and again on one connection; "opens" one for each question, from few
            ports in turn, as behind a NAT; "vanishes" after each answer without a word, and comes
            back from the same port; "downloads" a long file, and only acknowledges; "pauses" such a
            download until the end, with a closed window; "uploads" to the slow proxy;
            "half-closes": ends its side, then waits for the answer; "sends" datagrams from one
            port; "sends once" from each port, and never repeats; "speaks QUIC" on one connection;
            "roams": the same, by another port each time; "rotates": with another connection id
            each time; "migrates": with both.
        pause_s: between an answer and the next question.
        ports: how many a client uses in turn; 0: as many as it needs.
        padding: bytes of a header that make a question long.
        keepalive_s: between two TCP keep-alive probes; 0: it sends none.
        has_slow_link: it is in the namespace behind the slow link.
        is_lwip: its TCP stack is lwIP instead of Linux.
        is_greased: it clears the fixed bit of QUIC.
        last_s: in which a crowd of real size asks for the last time; 0: at its usual pace.
    """

    name: str
    habit: Habit
    count: int
    pause_s: float = 0.25
    family: int = 4
    ports: int = 0
    padding: int = 0
    vip_port: int = names.VIP_PORT
    keepalive_s: int = 0
    has_slow_link: bool = False
    is_lwip: bool = False
    is_greased: bool = False
    last_s: float = 0

    @property
    def keeps_connection(self) -> bool:
        """Whether one connection would last for the whole play."""
        return self.habit not in ("opens", "vanishes", "half-closes", "sends once")

    @property
    def is_timed(self) -> bool:
        """Waits that a slow link or a slow proxy causes are not compared."""
        return not self.has_slow_link and self.habit != "uploads"


@dataclass(frozen=True, slots=True)
class Event:
    """What happens, and how many seconds after the clients had their first answers."""

    at_s: float
    do: Action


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
    BUSY, DOWNLOADS, IDLE, KEEP_ALIVES, PAUSED, SLOW_DOWNLOADS, SLOW_UPLOADS, TO_SLOW_PROXY, LWIP,
)  # fmt: skip
"""Every situation has these clients."""
VANISHING: Final = Clients("vanishing", "vanishes", 40, pause_s=0.5, ports=1)


@dataclass(frozen=True, slots=True)
class Situation:
    """One situation, played on identical boxes without and with agents.

    Attributes:
        name: in an operator's words; also how it is chosen.
        sentence: what happens.
        events: in the order of time.
        clients: further ones, beside the `mix`.
        before: what is so before the agents start.
        after: what is read at the end, while the box is still there.
        box: further arguments of `Box`.
        settings: of all agents, beside a box's own.
        settle_s: how long the clients go on after the last event.
        late: hosts without an agent until an event starts it.
        is_busy: it needs both processors, so no other one is played beside it.
        crowd: the module that runs the clients.
        may_wait: groups of clients that wait too long, for a reason in docs/limits.md.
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
    crowd: str = "tests.box.situations.crowd"
    may_wait: tuple[Clients, ...] = ()
