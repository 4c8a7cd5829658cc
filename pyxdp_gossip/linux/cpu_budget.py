# SPDX-License-Identifier: BSD-2-Clause
"""Limits recurring work to a share of the time, by a rest in proportion to each run's cost."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from pyxdp_gossip.units import NS_PER_S

# If a hypervisor pauses the machine during a run, the thread's clock counts that pause as CPU time.
# So a longer rest than this one must be due after each of the last RUNS_KEPT runs.
SINGLE_REST_MAX_NS: Final = 5 * NS_PER_S
RUNS_KEPT: Final = 3


class CpuBudget:
    """Schedules a rest from the end of each run, even a failed one. Times are monotonic ns.

    Args:
        share: the part of the time that the work may take, above 0 and at most 1.
        counts_waits: whether a run costs its whole duration, and not only its thread's CPU time.
    """

    def __init__(self, share: float, *, counts_waits: bool = False) -> None:
        self._share = share
        self._counts_waits = counts_waits
        self._lock = threading.Lock()
        self._free_at = 0
        self._rests = deque([0], maxlen=RUNS_KEPT)

    def allows(self, now: int) -> bool:
        """Returns whether the last rest is over."""
        return now >= self._free_at

    @contextmanager
    def spend(self, now: int) -> Iterator[None]:
        """Measures a run that begins at `now`."""
        began, cpu_before = time.monotonic_ns(), time.thread_time_ns()
        try:
            yield
        finally:
            cpu, duration = time.thread_time_ns() - cpu_before, time.monotonic_ns() - began
            self._rests.append(rest_ns := self._rest_ns(duration if self._counts_waits else cpu))
            self._free_at = now + duration + min(rest_ns, max(SINGLE_REST_MAX_NS, min(self._rests)))

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Waits for the runs of other threads and for the rest, and then measures a run."""
        with self._lock:
            if (rest_ns := self._free_at - time.monotonic_ns()) > 0:
                time.sleep(rest_ns / NS_PER_S)
            with self.spend(time.monotonic_ns()):
                yield

    def _rest_ns(self, cost_ns: int) -> int:
        return round(cost_ns / self._share) - cost_ns
