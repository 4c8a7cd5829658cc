# SPDX-License-Identifier: BSD-2-Clause
"""Suspends a taker whose clients get no reply, for example because a firewall drops its SYN-ACKs.

The taker cannot notice that itself. The host that hands off does: the clients retransmit, and none
of them continues its handshake. This module does no I/O, and its times are in ns.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from pyxdp_gossip.agent.hand_off.taker_failures import TakerFailures
from pyxdp_gossip.units import NS_PER_S

# One client's loss, or one burst of loss, says nothing about a taker.
FAILURES_MIN: Final = 3
FAILING_MIN_NS: Final = NS_PER_S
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

    def update(self, failures: Iterable[TakerFailures], now: int) -> set[Taker]:
        """Begins and ends suspensions, and returns the takers whose state has changed."""
        changed = {taker for taker, end in self.current.items() if now >= end}
        for taker in changed:
            del self.current[taker]
        self._last = {one: last for one, last in self._last.items() if now < last[1] + LONGEST_NS}
        for one in failures:
            taker = one.slot, one.host
            is_failing = (
                one.clients >= FAILURES_MIN and one.last_ns - one.first_ns >= FAILING_MIN_NS
            )
            if is_failing and taker not in self.current and taker not in changed:
                length = (
                    min(2 * self._last[taker][0], LONGEST_NS) if taker in self._last else FIRST_NS
                )
                self.current[taker] = now + length
                self._last[taker] = length, now + length
                changed.add(taker)
        return changed
