# SPDX-License-Identifier: BSD-2-Clause
"""Computes the end of a grace period, which is the time that a host has to return or to reply.

The period runs from the last proof that the owner's XDP program got this host's packets
(`Member.reached_at`), and only while this host has a link.
"""

from __future__ import annotations

from collections import deque
from typing import Final

NEVER_NS: Final = 1 << 62  # A time that is later than any timer.
OUTAGES_MAX: Final = 64  # No link flaps this often within one grace period.


class GracePeriod:
    """Keeps the recent outages of this host's link. All times are in ns."""

    def __init__(self, length_ns: int) -> None:
        self.length_ns = length_ns
        self._outages: deque[tuple[int, int]] = deque(maxlen=OUTAGES_MAX)  # Each start and end.

    def on_link(self, now: int, *, is_up: bool) -> None:
        """Records the state of this host's link, which need not have changed."""
        was_up = not self._outages or self._outages[-1][1] != NEVER_NS
        if was_up and not is_up:
            self._outages.append((now, NEVER_NS))
        elif is_up and not was_up:
            self._outages[-1] = self._outages[-1][0], now

    def ends_at(self, start: int) -> int:
        """Returns when a period ends, or `NEVER_NS` if that awaits the return of the link."""
        end = start + self.length_ns
        for down_at, up_at in self._outages:
            if down_at < end and up_at > start:
                end += up_at - max(down_at, start)
        return min(end, NEVER_NS)
