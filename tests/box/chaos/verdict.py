# SPDX-License-Identifier: BSD-2-Clause
"""Says of each broken connection whose fault it was (pure)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tests.box.chaos.answers import Answer
from tests.box.chaos.schedule import Fault, History
from tests.box.chaos.witness import Incident

SILENCE_S: Final = 3.0
"""`[dataplane] silence_s`: a host that could not be reached for so long does not count."""
CUT_OFF_S: Final = SILENCE_S - 0.3
"""The silence counts from a host's last heartbeat, which may be this much before its failure."""
LOOK_BACK_S: Final = 2 * SILENCE_S
"""An outage may be made of several faults, and a reset may be on its way when it ends."""
SLACK_S: Final = 0.5
"""Between an action and what it does to connections."""
AFTERMATH_S: Final = 5.0
"""A fault is named for so long after its end."""


@dataclass(frozen=True, slots=True)
class Run:
    """All that is known of one run."""

    faults: Sequence[Fault]
    history: History
    answers: Sequence[Answer]
    incidents: Sequence[Incident]

    @property
    def began(self) -> float:
        """When the clients had their first answers."""
        first = self.faults[0]
        return self.history.begun[first.number] - first.begin_s

    def owner(self, one: Incident) -> int | None:
        """The host that accepted the connection."""
        opened = [
            answer.host
            for answer in self.answers
            if answer.port == one.port and not answer.is_reset and answer.at <= one.at
        ]
        return opened[-1] if opened else None

    def reset(self, one: Incident) -> tuple[int | None, float]:
        """The host whose reset the client got, and when: an idle client finds it later."""
        resets = [
            (answer.host, answer.at)
            for answer in self.answers
            if answer.port == one.port and answer.is_reset and one.opened <= answer.at <= one.at
        ]
        return resets[-1] if resets else (None, one.at)

    def span(self, fault: Fault) -> tuple[float, float]:
        """When it began and ended; one that cuts a host off for a new agent lasts until that is
        ready."""
        history, number = self.history, fault.number
        begun = history.begun.get(number, float("inf"))
        ended = begun if fault.kind.end is None else history.ended.get(number, float("inf"))
        if fault.withdrawn_s is not None:
            ended = history.announced.get(number, float("inf"))
        return begun, ended

    def killer(self, one: Incident, owner: int | None) -> Fault | None:
        """The fault that ended the owner's sessions while the connection was open."""
        for fault in self.faults:
            begun = self.span(fault)[0]
            is_meanwhile = one.opened - SLACK_S <= begun <= one.at
            if fault.kind.kills and fault.host == owner and is_meanwhile:
                return fault
        return None

    def cut_off_s(self, host: int | None, at: float) -> float:
        """For how much of the last seconds others could not reach a host."""
        since = at - LOOK_BACK_S
        total = 0.0
        for fault in self.faults:
            begun, ended = self.span(fault)
            if fault.kind.cuts and fault.host == host:
                total += max(0.0, min(ended + SLACK_S, at) - max(begun, since))
        return total

    def going_on(self, since: float, until: float) -> list[int]:
        """The faults between two times, and those that had just ended."""
        spans = {fault.number: self.span(fault) for fault in self.faults}
        return [
            number
            for number, (begun, ended) in spans.items()
            if begun <= until and ended + AFTERMATH_S >= since
        ]

    def excuse(self, one: Incident) -> str | None:
        """Why the end of a connection is not the product's fault; None: it is."""
        if one.how in ("refused", "ended"):
            return f"{one.how} by a proxy"
        owner = self.owner(one)
        killer = self.killer(one, owner)
        if killer is not None:
            return f"their owner's sessions ended ({killer})"
        reset_by, at = self.reset(one)
        if reset_by == owner and owner not in one.alive_on:
            return "their owner's kernel had ended them"
        for host in (owner, reset_by):
            if self.cut_off_s(host, at) >= CUT_OFF_S:
                return f"host {host} was cut off"
        return None


def report(run: Run, with_waits: bool) -> tuple[list[str], int]:
    """What became of the connections that broke, and how many broke a promise.

    Args:
        with_waits: name the long waits as well.
    """
    excused: Counter[str] = Counter()
    broken: dict[tuple[object, ...], list[Incident]] = {}
    for one in run.incidents:
        if one.how == "waited":
            if not with_waits:
                continue
            excuse = None
        else:
            excuse = run.excuse(one)
        if excuse is None:
            key = (one.how, run.owner(one), run.reset(one)[0], tuple(one.alive_on), int(one.at))
            broken.setdefault(key, []).append(one)
        else:
            excused[excuse] += 1
    lines = [f"  {count} not ours: {excuse}" for excuse, count in sorted(excused.items())]
    lines += [_explain(run, alike) for alike in broken.values()]
    resets = sum(len(alike) for alike in broken.values() if alike[0].how == "reset")
    return lines, resets


def _explain(run: Run, alike: Sequence[Incident]) -> str:
    """Connections that broke alike within a second, in one line."""
    one = max(alike, key=lambda each: each.waited_s)
    groups = ", ".join(sorted({each.group for each in alike}))
    waited = f"{one.told_s:.1f} s for any word, {one.waited_s:.1f} s to be served"
    if one.how == "reset":
        waited = f"{one.waited_s:.1f} s, then reset by host {run.reset(one)[0]}"
    alive = ", ".join(map(str, one.alive_on)) or "none"
    faults = " ".join(map(str, run.going_on(one.at - one.waited_s, one.at)))
    return (
        f"  {one.at - run.began:.1f} s: {len(alike)} of host {run.owner(one)} ({groups}) waited "
        f"{waited}; sockets open on host {alive}; faults {faults}"
    )
