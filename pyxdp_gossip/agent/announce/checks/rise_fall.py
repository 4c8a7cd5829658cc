# SPDX-License-Identifier: BSD-2-Clause
"""Turns a series of health check results into "up" or "down". This module does no I/O."""

from __future__ import annotations


class RiseFall:
    """The health of one target, which changes only after several consecutive checks agree.

    Times are in seconds of any clock.

    Args:
        rise: The number of consecutive checks that must pass before the target is up.
        fall: The number of consecutive checks that must fail before the target is down.
        hold_down_s: The minimum time that a target stays down once it has gone from up to down.

    Attributes:
        is_up: Whether the target is up, or None until enough checks agree.
        failure: Why the last check failed, or "" if it passed or no check has run.
    """

    def __init__(self, rise: int, fall: int, hold_down_s: float) -> None:
        self._rise = rise
        self._fall = fall
        self._hold_down_s = hold_down_s
        self._held_until = 0.0
        self._passed = self._failed = 0
        self.is_up: bool | None = None
        self.failure = ""

    def resume(self, earlier: RiseFall) -> None:
        """Continues from the results of another instance, whose settings may differ."""
        self._passed, self._failed = earlier._passed, earlier._failed
        self._held_until = earlier._held_until
        self.is_up, self.failure = earlier.is_up, earlier.failure

    def record(self, failure: str, now: float) -> None:
        """Records the result of one check.

        Args:
            failure: Why the check failed, or "" if it passed.
        """
        self.failure = failure
        self._passed = 0 if failure else self._passed + 1
        self._failed = self._failed + 1 if failure else 0
        if self._failed >= self._fall:
            if self.is_up:  # The hold-down applies only to a target that was up.
                self._held_until = now + self._hold_down_s
            self.is_up = False
        elif self._passed >= self._rise and now >= self._held_until:
            self.is_up = True

    @property
    def reason(self) -> str:
        """The reason why the target is not up, or "" if it is up."""
        if self.is_up:
            return ""
        begins = "the health checks have just started"
        return self.failure or (
            begins if self.is_up is None else "the proxy has only just recovered"
        )
