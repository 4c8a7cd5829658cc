# SPDX-License-Identifier: BSD-2-Clause
"""One row of the results: what clients met without and with agents, and the verdict."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Any, Self

from tests.box.situations import judge
from tests.box.situations.measured import LIMIT_S, Play
from tests.box.situations.situation import Situation


@dataclass(frozen=True, slots=True)
class Column:
    """One play in figures: connections that broke, and the longest wait that had an end."""

    clients: int
    never_served: int
    never_told: int
    broken: int
    served_s: float
    told_s: float
    resets_of_live_owners: int
    misdelivered: int
    seconds: float

    @classmethod
    def of(cls, play: Play) -> Self:
        outcomes = play.outcomes
        return cls(
            clients=len(outcomes),
            never_served=sum(outcome.served_s >= LIMIT_S for outcome in outcomes),
            never_told=sum(outcome.told_s >= LIMIT_S for outcome in outcomes),
            broken=sum(outcome.broken for outcome in outcomes),
            served_s=_longest(outcome.served_s for outcome in outcomes),
            told_s=_longest(outcome.told_s for outcome in outcomes),
            resets_of_live_owners=len(list(judge.resets_of_live_owners(play))),
            misdelivered=play.misdelivered,
            seconds=round(play.seconds, 1),
        )

    def cells(self) -> tuple[str, str, str]:
        """Broken, served after, told after."""
        served = in_words(self.served_s, self.never_served)
        return f"{self.broken:,}", served, in_words(self.told_s, self.never_told)


@dataclass(frozen=True, slots=True)
class Row:
    """A situation's result.

    Attributes:
        harmed: connections that survived only without agents.
        reasons: why it is red.
        limits: longer waits that docs/limits.md explains.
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
        return cls(
            situation.name,
            Column.of(without),
            Column.of(with_agents),
            len(list(judge.broken_only_with_agents(without, with_agents))),
            [*judge.harm(without, with_agents), *delays.values()],
            limits,
        )

    @property
    def is_red(self) -> bool:
        return bool(self.reasons)

    @property
    def verdict(self) -> str:
        """In a word or two, and why."""
        if self.reasons:
            return f"RED: {'; '.join(self.reasons)}"
        return f"known limit: {'; '.join(self.limits)}" if self.limits else "good"

    def as_json(self) -> dict[str, Any]:
        return {"is_red": self.is_red, "is_limit": bool(self.limits), **asdict(self)}


def _longest(waits_s: Iterable[float]) -> float:
    return round(max((wait for wait in waits_s if wait < LIMIT_S), default=0), 2)


def in_words(seconds: float, without_end: int) -> str:
    """The longest wait, and how many clients waited to the limit."""
    return f"{seconds:.1f} s, {without_end:,} never" if without_end else f"{seconds:.1f} s"
