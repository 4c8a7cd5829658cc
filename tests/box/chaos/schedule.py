# SPDX-License-Identifier: BSD-2-Clause
"""Draws a schedule of faults from a seed, and converts it into a `Situation`."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.routes import KINDS as HOP_KINDS
from pyxdp_gossip.popbox.routes import Kind as HopKind
from tests.box.chaos.faults import KINDS, NEXT_HOPS, WHOLE_HOST, Kind
from tests.box.situations.events.hosts import CATCH_UP_S, PAUSE_S, next_hops, proxy_pauses
from tests.box.situations.events.network import clients_far_away
from tests.box.situations.runner.situation import Action, Clients, Event, Situation, spread
from tests.box.situations.runner.stage import Stage

HOSTS: Final = 4
CLIENTS: Final = spread(
    Clients("busy, IPv6", "asks", 10, family=6),
    Clients("mostly idle", "asks", 10, pause_s=6),
    Clients("behind a NAT", "opens", 4, pause_s=0.2, ports=4),
)
"""The clients that a chaos run adds to the standard mix of a situation."""
FIRST_FAULT_S: Final = 1.0
AT_ONCE: Final = 2
"""The default limit on concurrent faults.

More faults could take down so much of the POP that long waits would be legitimate.
"""
AGENT_STARTS_S: Final = 8.0
"""The minimum delay between starting an agent and announcing its host to the router.

The announcement also waits until the agent is ready.
"""
PAUSES_APART_S: Final = 1.0
"""The interval at which a proxy pauses, in addition to the faults."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault of a schedule. Times count from when all clients have their first response.

    Attributes:
        number: The fault's position in its schedule.
        host: The affected host, or 0 if the fault affects the whole POP.
        withdrawn_s, announced_s: When the router removes the host from its next hops, and when it
            adds the host again.
        hops: The new next hops, if the fault changes them. Withdrawn hosts are left out later.
    """

    number: int
    kind: Kind
    host: int
    begin_s: float
    end_s: float
    withdrawn_s: float | None = None
    announced_s: float = 0.0
    hops: tuple[int, ...] = ()
    hop_kind: HopKind = "plain"

    def __str__(self) -> str:
        where = f"host {self.host}: " if self.host else ""
        what = self.kind.name + "".join(f" {host}" for host in self.hops)
        until = f" to {self.end_s:.1f}" if self.end_s > self.begin_s else ""
        return f"{self.number}. {where}{what}, {self.begin_s:.1f}{until} s"


@dataclass(slots=True)
class History:
    """The record of the faults of one play.

    `begun`, `ended` and `announced` map a fault's number to the time at which it began, ended, and
    had its host announced again. Times come from `time.time()`, to match tcpdump's. `failures`
    describes the actions that failed.
    """

    begun: dict[int, float] = field(default_factory=dict)
    ended: dict[int, float] = field(default_factory=dict)
    announced: dict[int, float] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)


def draw(seed: int, seconds: float, at_once: int = AT_ONCE) -> list[Fault]:
    """Draws a run's faults in chronological order. `at_once` does not limit next-hop changes."""
    source = random.Random(f"chaos/{seed}")
    busy_until: dict[tuple[str, int], float] = {}
    faults: list[Fault] = []
    now = FIRST_FAULT_S
    while now < seconds:
        fault = _draw_one(source, len(faults) + 1, now, seconds)
        parts = {(part, fault.host) for part in fault.kind.parts}
        parts |= {("router", 0)} if fault.withdrawn_s is not None else set()
        if any(busy_until.get(part, 0.0) >= now for part in parts):
            continue
        lasting = [fault for fault in faults if now <= max(fault.end_s, fault.announced_s)]
        if fault.kind is NEXT_HOPS or len(lasting) < at_once:
            faults.append(fault)
            busy_until |= dict.fromkeys(parts, max(fault.end_s, fault.announced_s))
        now += source.choice((0.05, source.uniform(0.2, 1), source.uniform(1, 4)))
    return faults


def _draw_one(source: random.Random, number: int, now: float, seconds: float) -> Fault:
    kind = source.choices(KINDS, [kind.weight for kind in KINDS])[0]
    host = 0 if kind.is_pop_wide else source.randint(1, HOSTS)
    end = min(now + source.uniform(*kind.lasts_s), max(now, seconds))
    if kind is NEXT_HOPS:
        hops = source.sample(range(1, HOSTS + 1), source.randint(1, HOSTS))
        return Fault(
            number, kind, host, now, end, hops=tuple(hops), hop_kind=source.choice(HOP_KINDS)
        )
    if kind.withdrawn_s is None:
        return Fault(number, kind, host, now, end)
    withdrawn = now + source.uniform(*kind.withdrawn_s)
    end = max(end, withdrawn)
    announced = end + (AGENT_STARTS_S if kind.parts == WHOLE_HOST else 0)
    return Fault(number, kind, host, now, end, withdrawn, announced)


def situation(
    seed: int,
    faults: Sequence[Fault],
    history: History,
    before: tuple[Action, ...] = (),
    **parts: Any,
) -> Situation:
    """Converts a schedule into a situation, which fills `history` while it is played.

    Even the nearby IPv4 clients retransmit as distant clients do.
    """
    events = sorted(_events(faults, history), key=lambda event: event.at_s)
    # Restore the original next hops at the end. The final request of an idle client then reaches
    # its owner even in the play without agents.
    events.append(Event(events[-1].at_s, next_hops(*range(1, HOSTS + 1))))
    for at_s, host in pauses(seed, faults, [event.at_s for event in events]):
        events.append(Event(at_s, proxy_pauses(host)))
    events.sort(key=lambda event: event.at_s)
    return Situation(
        f"seed {seed}",
        f"{len(faults)} faults",
        tuple(events),
        HOSTS,
        clients=CLIENTS,
        before=(*before, clients_far_away),
        **parts,
    )


def pauses(
    seed: int, faults: Sequence[Fault], events_s: Sequence[float]
) -> Iterator[tuple[float, int]]:
    """Yields the time and the host of each short pause of a proxy.

    A pause is left out if it would delay one of the events at `events_s`, or if its proxy has a
    fault, because the end of the pause would resume a proxy that hangs.
    """
    source = random.Random(f"pauses/{seed}")
    for number in range(int(max(events_s) / PAUSES_APART_S)):
        at_s, host = (number + 0.5) * PAUSES_APART_S, source.randint(1, HOSTS)
        delays_event = any(at_s <= event_s <= at_s + PAUSE_S + CATCH_UP_S for event_s in events_s)
        has_fault = any(
            fault.host == host
            and "proxy" in fault.kind.parts
            and fault.begin_s <= at_s <= fault.end_s
            for fault in faults
        )
        if not delays_event and not has_fault:
            yield at_s, host


def _events(faults: Sequence[Fault], history: History) -> Iterator[Event]:
    """Yields the faults' events. At equal times, withdrawals go first and announcements last."""
    for fault in faults:
        if fault.withdrawn_s is not None:
            yield Event(fault.withdrawn_s, _route(faults, fault.withdrawn_s))
    for fault in faults:
        begin, end = fault.kind.begin, fault.kind.end
        first = begin(fault.host) if begin else _route(faults, fault.begin_s)
        yield Event(fault.begin_s, _recorded(first, fault, history.begun, history))
        if end is not None:
            yield Event(fault.end_s, _recorded(end(fault.host), fault, history.ended, history))
        if fault.withdrawn_s is not None:
            yield Event(fault.announced_s, _recorded(_wait_ready(fault.host), fault, {}, history))
            back = _route(faults, fault.announced_s)
            yield Event(fault.announced_s, _recorded(back, fault, history.announced, history))


def _recorded(action: Action, fault: Fault, times: dict[int, float], history: History) -> Action:
    """Wraps an action to record its start time. An error is recorded, and the run continues."""

    def act(stage: Stage) -> None:
        times[fault.number] = time.time()
        try:
            action(stage)
        except (BoxError, OSError) as error:
            history.failures.append(f"{fault}: {error}")

    return act


def _wait_ready(host: int) -> Action:
    """Returns an action that waits until the host's agent is ready."""

    def act(stage: Stage) -> None:
        if stage.has_agents:
            stage.box.agent(host).wait_ready()

    return act


def _route(faults: Sequence[Fault], at_s: float) -> Action:
    """Returns an action that sets the next hops last scheduled by `at_s`, minus withdrawn hosts."""
    changes = [fault for fault in faults if fault.hops and fault.begin_s <= at_s]
    wanted = changes[-1].hops if changes else tuple(range(1, HOSTS + 1))
    withdrawn = {
        fault.host
        for fault in faults
        if fault.withdrawn_s is not None and fault.withdrawn_s <= at_s < fault.announced_s
    }
    announced = [host for host in range(1, HOSTS + 1) if host not in withdrawn]
    hops = [host for host in wanted if host in announced] or announced
    return next_hops(*hops, kind=changes[-1].hop_kind if changes else "plain")
