# SPDX-License-Identifier: BSD-2-Clause
"""Builds one row of the results: the measurements without and with agents, and the verdict."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Any, Final, Self

from tests.box.situations.runner import judge, problems
from tests.box.situations.runner.measured import LIMIT_S, Play
from tests.box.situations.runner.situation import Situation

NOT_TIMED: Final = "-"


@dataclass(frozen=True, slots=True)
class Column:
    """The summary of one play. `served_s` and `notified_s` leave out the waits that timed out.

    `is_timed` is False if the play has only counted its clients.
    """

    clients: int
    never_served: int
    never_notified: int
    broken: int
    served_s: float
    notified_s: float
    resets_of_live_owners: int
    misdelivered: int
    seconds: float
    is_timed: bool

    @classmethod
    def of(cls, play: Play) -> Self:
        outcomes = play.outcomes
        return cls(
            clients=len(outcomes),
            never_served=sum(outcome.served_s >= LIMIT_S for outcome in outcomes),
            never_notified=sum(outcome.notified_s >= LIMIT_S for outcome in outcomes),
            broken=sum(outcome.broken for outcome in outcomes),
            served_s=_longest(outcome.served_s for outcome in outcomes),
            notified_s=_longest(outcome.notified_s for outcome in outcomes),
            resets_of_live_owners=len(list(judge.resets_of_live_owners(play))),
            misdelivered=play.misdelivered,
            seconds=round(play.seconds, 1),
            is_timed=any(outcome.served_s for outcome in outcomes),
        )

    def cells(self) -> tuple[str, str, str]:
        """Formats the cells "broken", "served" and "notified"."""
        if not self.is_timed:
            return f"{self.broken:,}", NOT_TIMED, NOT_TIMED
        served = format_wait(self.served_s, self.never_served)
        return f"{self.broken:,}", served, format_wait(self.notified_s, self.never_notified)


@dataclass(frozen=True, slots=True)
class Row:
    """The result of a situation.

    Attributes:
        harmed: The number of connections that survived only without agents.
        reasons: The reasons why the row is red (failed).
        limits: The longer waits that limits.md explains, and what the agents have reported.
    """

    name: str
    without: Column
    with_agents: Column
    harmed: int
    reasons: list[str]
    limits: list[str]

    @classmethod
    def of(cls, situation: Situation, without: Play, with_agents: Play) -> Self:
        delays = judge.delays(without, with_agents)
        limits = [delays.pop(group.name) for group in situation.may_wait if group.name in delays]
        limits += [with_agents.reported] if with_agents.reported else []
        alarms = problems.unexplained(situation, with_agents)
        return cls(
            situation.name,
            Column.of(without),
            Column.of(with_agents),
            len(list(judge.broken_only_with_agents(without, with_agents))),
            [*judge.harm(without, with_agents), *delays.values(), *alarms],
            limits,
        )

    @property
    def is_red(self) -> bool:
        return bool(self.reasons)

    @property
    def verdict(self) -> str:
        """The verdict for the terminal, followed by its reasons."""
        if self.reasons:
            return f"RED: {'; '.join(self.reasons)}"
        return f"known limit: {'; '.join(self.limits)}" if self.limits else "good"

    def as_json(self) -> dict[str, Any]:
        return {"is_red": self.is_red, "is_limit": bool(self.limits), **asdict(self)}


def _longest(waits_s: Iterable[float]) -> float:
    return round(max((wait for wait in waits_s if wait < LIMIT_S), default=0), 2)


def format_wait(seconds: float, timed_out: int) -> str:
    """Formats the longest wait, and the number of clients that timed out."""
    return f"{seconds:.1f} s, {timed_out:,} never" if timed_out else f"{seconds:.1f} s"
