# SPDX-License-Identifier: BSD-2-Clause
"""Suspends a taker whose hand-offs fail, for example because its firewall drops or rejects them.

The taker cannot notice that itself. The host that hands off does: none of the clients completes
its handshake. This module does no I/O, and its times are in ns.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from pyxdp_gossip.agent.hand_off.taker_failures import TakerFailures
from pyxdp_gossip.units import NS_PER_S

# One client's loss, or one burst of loss, says nothing about a taker.
FAILURES_MIN: Final = 3
FAILING_MIN_NS: Final = NS_PER_S
# The latest clients may still be in their handshakes, so they get this long to complete them.
HANDSHAKE_NS: Final = NS_PER_S // 2
FIRST_NS: Final = 10 * NS_PER_S
LONGEST_NS: Final = 300 * NS_PER_S

Taker = tuple[int, int]
"""A service's slot and a host's id."""


class Suspensions:
    """Suspends a failing taker for a time that doubles whenever it fails again soon afterwards.

    Attributes:
        current: maps each suspended taker to the end of its suspension.
    """

    def __init__(self) -> None:
        self.current: dict[Taker, int] = {}
        self._last: dict[Taker, tuple[int, int]] = {}  # The length and the end of a suspension.
        self._due: dict[tuple[Taker, int], int] = {}  # By taker and the time of its first failure.

    def update(self, failures: Iterable[TakerFailures], now: int) -> set[Taker]:
        """Begins and ends suspensions, and returns the takers whose state has changed."""
        changed = {taker for taker, end in self.current.items() if now >= end}
        for taker in changed:
            del self.current[taker]
        self._last = {
            taker: last for taker, last in self._last.items() if now < last[1] + LONGEST_NS
        }
        failing = [
            ((failure.slot, failure.host), failure.first_ns)
            for failure in failures
            if _is_failing(failure)
        ]
        self._due = {key: self._due.get(key, now + HANDSHAKE_NS) for key in failing}
        for (taker, _), due in self._due.items():
            if now >= due and taker not in self.current and taker not in changed:
                last = self._last.get(taker)
                length = min(2 * last[0], LONGEST_NS) if last else FIRST_NS
                self.current[taker] = now + length
                self._last[taker] = length, now + length
                changed.add(taker)
        return changed


def _is_failing(failures: TakerFailures) -> bool:
    duration_ns = failures.last_ns - failures.first_ns
    return failures.clients >= FAILURES_MIN and duration_ns >= FAILING_MIN_NS
