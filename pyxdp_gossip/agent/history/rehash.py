# SPDX-License-Identifier: BSD-2-Clause
"""Detects a change of the router's next hops, which makes many sessions begin to stray at once.

Clients that were idle during the change begin to stray later, at a falling rate. These late strays
must not count as another change. A time window therefore counts as a new change only if more
sessions begin to stray in it than in the recent windows.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from pyxdp_gossip.units import NS_PER_S

# The length of the window in which newly straying sessions are counted. It can be short, because
# active clients stray within one round trip of the change.
WINDOW_NS: Final = 2 * NS_PER_S
SESSIONS_MIN: Final = 3
"""The fewest newly straying sessions in one window that count as an ECMP change.

Fewer sessions may stray just because a client's address has changed.
"""


@dataclass(slots=True)
class RehashDetector:
    """Counts newly straying sessions in windows. Times are in ns of one monotonic clock."""

    _began_at: int = 0
    _sessions: int = 0
    _recent_peak: int = 0

    def add(self, sessions: int, now: int) -> None:
        """Adds the number of sessions that began to stray since the last call."""
        if sessions and not self._sessions:
            if now - self._began_at > 2 * WINDOW_NS:
                self._recent_peak = 0
            self._began_at = now
        self._sessions += sessions

    def poll(self, now: int) -> tuple[int, int] | None:
        """Returns the start time and session count of a detected change, or None.

        A change is returned once, after its window has ended.
        """
        if not self._sessions or now - self._began_at < WINDOW_NS:
            return None
        sessions, recent_peak = self._sessions, self._recent_peak
        self._sessions, self._recent_peak = 0, max(sessions, recent_peak // 2)
        if sessions < SESSIONS_MIN or sessions <= recent_peak:
            return None
        return self._began_at, sessions
