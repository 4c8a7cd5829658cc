# SPDX-License-Identifier: BSD-2-Clause
"""What a client measures: how long it waits until it is served, and until it is told."""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass, field
from typing import Any, Final

LIMIT_S: Final = 15.0
"""A client that waited so long counts with this time; TCP has sent again six times by then."""
LAST_WAIT_S: Final = 3.0
"""A client that is not timed waits this long for its last answer."""


@dataclass(slots=True)
class Outcome:
    """What one client met in one play of a situation.

    Attributes:
        group: the name of its `Clients`.
        served_s: its longest wait for an answer, by the same connection or by a new one.
        told_s: its longest wait for any word: an answer, or the end of its connection.
        broken: connections that ended while the client had use for them.
        resets: of each reset of a live connection, the owner (None: it had not answered yet) and
            the time.
        wrong: answers with other bytes than those that the hosts serve.
        answers: how often it was served.
        owner: the host of its first connection, if it keeps its connections.
        gave_up: how often it stopped waiting for an answer.
        has_slow_link: as in its `Clients`.
    """

    group: str
    served_s: float = 0.0
    told_s: float = 0.0
    broken: int = 0
    resets: list[tuple[int | None, float]] = field(default_factory=list)
    wrong: int = 0
    answers: int = 0
    owner: int | None = None
    gave_up: int = 0
    has_slow_link: bool = False

    @property
    def has_survived(self) -> bool:
        """Whether its first connection was still served at the end."""
        return not (self.broken or self.gave_up)


@dataclass(frozen=True, slots=True)
class Play:
    """One play: what the clients measured, and what excuses a reset.

    Attributes:
        gone: hosts whose sessions ended or cannot be reached, and since when (monotonic).
        misdelivered: packets of live sessions that another host than the owner answered.
        seconds: how long it took, the box included.
    """

    outcomes: list[Outcome]
    gone: dict[int, float]
    misdelivered: int
    seconds: float

    @classmethod
    def from_json(cls, data: dict[str, Any]) -> Play:
        outcomes = [Outcome(**outcome) for outcome in data.pop("outcomes")]
        gone = {int(host): since for host, since in data.pop("gone").items()}
        return cls(outcomes=outcomes, gone=gone, **data)


class Clock:
    """Times one wait after the other, and enters the longest of them in an outcome."""

    def __init__(self, outcome: Outcome) -> None:
        self._outcome = outcome
        self._needed = time.monotonic()
        self._told_s: float | None = None

    def need(self) -> None:
        """From this moment on the client needs an answer."""
        self._needed = time.monotonic()
        self._told_s = None

    @property
    def waited_s(self) -> float:
        return min(time.monotonic() - self._needed, LIMIT_S)

    @property
    def told_s(self) -> float:
        """The wait until any word came, or until now."""
        return self.waited_s if self._told_s is None else self._told_s

    @property
    def left_s(self) -> float:
        """Until the client gives up."""
        return LIMIT_S - self.waited_s

    def told(self) -> None:
        """The connection ended; the first word counts."""
        if self._told_s is None:
            self._told_s = self.waited_s

    def served(self) -> None:
        """The answer came."""
        self._outcome.answers += 1
        self._enter()

    def give_up(self) -> None:
        """No answer came within the limit."""
        self._outcome.gave_up += 1
        self._needed = time.monotonic() - LIMIT_S
        self._enter()

    def _enter(self) -> None:
        self._outcome.served_s = max(self._outcome.served_s, self.waited_s)
        self._outcome.told_s = max(self._outcome.told_s, self.told_s)


class PatientClock(Clock):
    """For a client whose link or proxy is slow: it enters no waits, and runs out only after the
    end of the play."""

    def __init__(self, outcome: Outcome, finish: threading.Event) -> None:
        super().__init__(outcome)
        self._finish = finish

    @property
    def left_s(self) -> float:
        if not self._finish.is_set():
            self.need()
        return LAST_WAIT_S - self.waited_s

    def _enter(self) -> None:
        pass
