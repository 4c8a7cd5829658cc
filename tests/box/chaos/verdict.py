# SPDX-License-Identifier: BSD-2-Clause
"""Decides for each broken connection whether a fault or the agents broke it. It does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tests.box.chaos.answers import Answer
from tests.box.chaos.schedule import Fault, History
from tests.box.chaos.witness import Incident

GRACE_PERIOD_S: Final = 3.0
"""The grace period (`[dataplane] silence_s`), after which an unreachable host counts as failed."""
OUTAGE_MIN_S: Final = GRACE_PERIOD_S - 0.5
"""The shortest outage that excuses a reset.

The grace period starts at a host's last sign of life. That may precede the failure by 0.3 s, or by
0.5 s if its agent is down and it only replies to probes (`silent_probe_interval_ms`).
"""
LOOK_BACK_S: Final = 2 * GRACE_PERIOD_S
"""The window in which a host's outages are added up.

An outage may consist of several faults, and a reset may still be in flight when it ends.
"""
SLACK_S: Final = 0.5
"""The allowed delay between an action and its effect on connections."""
AFTERMATH_S: Final = 5.0
"""The time after its end during which a fault is still listed as a possible cause."""


@dataclass(frozen=True, slots=True)
class Run:
    """Everything that was recorded during one run."""

    faults: Sequence[Fault]
    history: History
    answers: Sequence[Answer]
    incidents: Sequence[Incident]

    @property
    def began(self) -> float:
        """The time at which all clients had received their first response."""
        first = self.faults[0]
        return self.history.begun[first.number] - first.begin_s

    def owner(self, incident: Incident) -> int | None:
        """Returns the host that accepted the connection."""
        opened = [
            answer.host
            for answer in self.answers
            if answer.port == incident.port and not answer.is_reset and answer.at <= incident.at
        ]
        return opened[-1] if opened else None

    def reset(self, incident: Incident) -> tuple[int | None, float]:
        """Returns the host that reset the connection, and the time of the reset.

        Both come from the capture, because an idle client notices a reset only at its next request.
        If no reset was captured, the result is None and the time of the incident.
        """
        resets = [
            (answer.host, answer.at)
            for answer in self.answers
            if answer.port == incident.port
            and answer.is_reset
            and incident.opened <= answer.at <= incident.at
        ]
        return resets[-1] if resets else (None, incident.at)

    def span(self, fault: Fault) -> tuple[float, float]:
        """Returns the start and end time of a fault.

        If the router withdrew the host, the fault lasts until the host is announced again, which
        waits for its agent to be ready.
        """
        history, number = self.history, fault.number
        begun = history.begun.get(number, float("inf"))
        ended = begun if fault.kind.end is None else history.ended.get(number, float("inf"))
        if fault.withdrawn_s is not None:
            ended = history.announced.get(number, float("inf"))
        return begun, ended

    def fatal_fault(self, incident: Incident, owner: int | None) -> Fault | None:
        """Returns the fault that ended the owner's sessions while the connection was open."""
        for fault in self.faults:
            begun = self.span(fault)[0]
            is_meanwhile = incident.opened - SLACK_S <= begun <= incident.at
            if fault.kind.ends_sessions and fault.host == owner and is_meanwhile:
                return fault
        return None

    def unreachable_s(self, host: int | None, at: float) -> float:
        """Returns how long a host was unreachable during the `LOOK_BACK_S` before `at`."""
        since = at - LOOK_BACK_S
        total = 0.0
        for fault in self.faults:
            begun, ended = self.span(fault)
            if fault.kind.isolates_host and fault.host == host:
                total += max(0.0, min(ended + SLACK_S, at) - max(begun, since))
        return total

    def active_faults(self, since: float, until: float) -> list[int]:
        """Returns the numbers of the faults that were active in an interval or shortly before."""
        spans = {fault.number: self.span(fault) for fault in self.faults}
        return [
            number
            for number, (begun, ended) in spans.items()
            if begun <= until and ended + AFTERMATH_S >= since
        ]

    def excuse(self, incident: Incident) -> str | None:
        """Returns why the connection was allowed to break, or None if the agents are at fault."""
        if incident.how in ("refused", "ended"):
            return f"{incident.how} by a proxy"
        owner = self.owner(incident)
        killer = self.fatal_fault(incident, owner)
        if killer is not None:
            return f"their owner's sessions ended ({killer})"
        reset_by, at = self.reset(incident)
        if reset_by == owner and owner not in incident.alive_on:
            return "their owner's kernel had ended them"
        for host in (owner, reset_by):
            if self.unreachable_s(host, at) >= OUTAGE_MIN_S:
                return f"host {host} was cut off"
        return None


def report(run: Run, with_waits: bool) -> tuple[list[str], int]:
    """Returns the report on the broken connections, and the number of unjustified resets.

    Args:
        with_waits: Whether the report also lists the long waits.
    """
    excused: Counter[str] = Counter()
    broken: dict[tuple[object, ...], list[Incident]] = {}
    for incident in run.incidents:
        if incident.how == "waited":
            if not with_waits:
                continue
            excuse = None
        else:
            excuse = run.excuse(incident)
        if excuse is None:
            key = (
                incident.how,
                run.owner(incident),
                run.reset(incident)[0],
                tuple(incident.alive_on),
                int(incident.at),
            )
            broken.setdefault(key, []).append(incident)
        else:
            excused[excuse] += 1
    lines = [f"  {count} not ours: {excuse}" for excuse, count in sorted(excused.items())]
    lines += [_explain(run, alike) for alike in broken.values()]
    resets = sum(len(alike) for alike in broken.values() if alike[0].how == "reset")
    return lines, resets


def _explain(run: Run, alike: Sequence[Incident]) -> str:
    """Formats one line for connections that broke in the same manner in the same second."""
    incident = max(alike, key=lambda each: each.waited_s)
    groups = ", ".join(sorted({each.group for each in alike}))
    waited = f"{incident.notified_s:.1f} s for any word, {incident.waited_s:.1f} s to be served"
    if incident.how == "reset":
        waited = f"{incident.waited_s:.1f} s, then reset by host {run.reset(incident)[0]}"
    alive = ", ".join(map(str, incident.alive_on)) or "none"
    faults = " ".join(map(str, run.active_faults(incident.at - incident.waited_s, incident.at)))
    return (
        f"  {incident.at - run.began:.1f} s: {len(alike)} of host {run.owner(incident)} "
        f"({groups}) waited {waited}; sockets open on host {alive}; faults {faults}"
    )
