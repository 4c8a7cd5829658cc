# SPDX-License-Identifier: BSD-2-Clause
"""Measures how long a client waits for a response, and how long for a response or an error."""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass, field
from typing import Any, Final

LIMIT_S: Final = 15.0
"""The time after which a client gives up. It is then recorded as the client's wait.

Within this time, TCP retransmits a request six times.
"""
LAST_WAIT_S: Final = 3.0
"""The time that a client on the slow link allows for its final response."""
LONG_WAIT_S: Final = 2.0
"""The wait from which each one is recorded. It is shorter than any delay that could be too long."""


@dataclass(slots=True)
class Outcome:
    """The measurements of one client in one play of a situation.

    Attributes:
        group: The name of the client's `Clients` group.
        served_s: The longest wait for a response, on the same connection or on a new one.
        notified_s: The longest wait for either a response or the end of the connection.
        broken: The number of connections that ended while the client still needed them.
        resets: The owner and the time of each reset of a live connection. The owner is None if no
            response had arrived yet.
        wrong: The number of responses whose content differed from the served file.
        answers: The number of responses received.
        owner: The host of the first connection, if the client keeps its connection open.
        host: The host of a connection that a hand-off may have placed, in place of `owner`.
        gave_up: The number of waits that timed out.
        has_slow_link: Whether the client is behind the slow link.
        is_lossy: Whether the client's path loses packets at random.
        was_silent: Whether the client gave up on a request that its host had acknowledged, so
            that it sent nothing while it waited.
        was_closed: Whether the first connection ended with a FIN, which only its proxy sends.
        segment_bytes: The payload of the client's full segments, or 0 if it was not measured.
        long_waits: The client's port, the monotonic start, `notified_s` and `served_s` of each wait
            over `LONG_WAIT_S`.
    """

    group: str
    served_s: float = 0.0
    notified_s: float = 0.0
    broken: int = 0
    resets: list[tuple[int | None, float]] = field(default_factory=list)
    wrong: int = 0
    answers: int = 0
    owner: int | None = None
    host: int | None = None
    gave_up: int = 0
    has_slow_link: bool = False
    is_lossy: bool = False
    was_silent: bool = False
    was_closed: bool = False
    segment_bytes: int = 0
    long_waits: list[tuple[int, float, float, float]] = field(default_factory=list)

    @property
    def has_survived(self) -> bool:
        """Whether the first connection was still being served at the end."""
        return not (self.broken or self.gave_up)


@dataclass(frozen=True, slots=True)
class Play:
    """The result of one play: the clients' measurements, and the failures that excuse a reset.

    Attributes:
        gone: Maps each host that lost its sessions or became unreachable to the monotonic time at
            which that happened.
        misdelivered: The number of packets of live sessions that came from a non-owner.
        seconds: The duration of the play, including the setup and removal of the box.
        unmet: A message for each failed requirement that the situation itself has of the agents.
        reported: How the agents said that they do not keep connections here, or "".
        problems: The codes of all problems that any agent has logged, without the hosts' ids.
        path_losses: The client's port for each segment that a client's own path has lost, with the
            monotonic times of the loss and of the retransmission that got through.
    """

    outcomes: list[Outcome]
    gone: dict[int, float]
    misdelivered: int
    seconds: float
    unmet: list[str] = field(default_factory=list)
    reported: str = ""
    problems: list[str] = field(default_factory=list)
    path_losses: list[tuple[int, float, float]] = field(default_factory=list)

    @classmethod
    def from_json(cls, data: dict[str, Any]) -> Play:
        outcomes = [Outcome(**outcome) for outcome in data.pop("outcomes")]
        gone = {int(host): since for host, since in data.pop("gone").items()}
        return cls(outcomes=outcomes, gone=gone, **data)


class Clock:
    """Times a client's successive waits, and records the longest in its outcome.

    Attributes:
        port: The port of the client's current connection.
    """

    def __init__(self, outcome: Outcome) -> None:
        self.port = 0
        self._outcome = outcome
        self._wait_started = time.monotonic()
        self._notified_s: float | None = None

    def start_wait(self) -> None:
        """Starts a new wait for a response."""
        self._wait_started = time.monotonic()
        self._notified_s = None

    @property
    def waited_s(self) -> float:
        return min(time.monotonic() - self._wait_started, LIMIT_S)

    @property
    def notified_s(self) -> float:
        """The wait until the first connection error, or the wait so far if there was none."""
        return self.waited_s if self._notified_s is None else self._notified_s

    @property
    def left_s(self) -> float:
        """The time until the client gives up."""
        return LIMIT_S - self.waited_s

    def notified(self) -> None:
        """Records that the connection ended. Only the first error of a wait counts."""
        if self._notified_s is None:
            self._notified_s = self.waited_s

    def served(self) -> None:
        """Records that the response arrived."""
        self._outcome.answers += 1
        self._enter()

    def give_up(self) -> None:
        """Records that no response arrived within the limit."""
        self._outcome.gave_up += 1
        self._wait_started = time.monotonic() - LIMIT_S
        self._enter()

    def _enter(self) -> None:
        self._outcome.served_s = max(self._outcome.served_s, self.waited_s)
        self._outcome.notified_s = max(self._outcome.notified_s, self.notified_s)
        if self.waited_s > LONG_WAIT_S:
            wait = self.port, self._wait_started, self.notified_s, self.waited_s
            self._outcome.long_waits.append(wait)


class UntimedClock(Clock):
    """The clock of a client behind a slow link or a slow proxy.

    It records no waits, and times out only after the play has ended.
    """

    def __init__(self, outcome: Outcome, finish: threading.Event) -> None:
        super().__init__(outcome)
        self._finish = finish

    @property
    def left_s(self) -> float:
        if not self._finish.is_set():
            self.start_wait()
        # An upload to the slow proxy begins to move only now, and takes many round trips.
        return (LAST_WAIT_S if self._outcome.has_slow_link else LIMIT_S) - self.waited_s

    def _enter(self) -> None:
        pass
