# SPDX-License-Identifier: BSD-2-Clause
"""Measures how much processor time this host leaves unused."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

UPTIME: Final = Path("/proc/uptime")
"""Its second number is the idle time of all processors, in seconds, to 10 ms (proc_uptime(5))."""
WINDOW_S: Final = 0.2


class IdleTime:
    """Of the last whole window. Until the first has passed, one processor counts as idle."""

    def __init__(self) -> None:
        self._began, self._idle_before = time.monotonic(), _idle_s()
        self._processors = 1.0

    def processors(self) -> float:
        """The idle time in each second; 0.5 is half a processor."""
        now = time.monotonic()
        if now - self._began >= WINDOW_S:
            idle = _idle_s()
            if idle is not None and self._idle_before is not None:
                self._processors = max(0, idle - self._idle_before) / (now - self._began)
            self._began, self._idle_before = now, idle
        return self._processors


def _idle_s() -> float | None:
    try:
        return float(UPTIME.read_text().split()[1])
    except OSError:  # hidden, as by systemd's ProcSubset=pid
        return None
