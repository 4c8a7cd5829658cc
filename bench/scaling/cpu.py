# SPDX-License-Identifier: BSD-2-Clause
"""Assigns CPUs to the processes of a measurement, and limits and reads their CPU time."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from pyxdp_gossip.popbox.processes import Process

PERIOD_S: Final = 0.1  # The default period of a cgroup's CPU limit.


def cpu_s_of(process: Process) -> float:
    """Returns the CPU time of a process, including that of the threads that have ended."""
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextmanager
def running_on(cpus: Iterable[int]) -> Iterator[None]:
    """Pins the calling thread. The threads and processes that it starts meanwhile stay pinned."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cpus)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


@contextmanager
def throttled(process: Process, share: float) -> Iterator[None]:
    """Lets a process run only for this share of each period.

    Signals do that, because a box's cgroups have no CPU controller.
    """
    stop = threading.Event()

    def throttle() -> None:
        while share < 1 and not stop.wait(share * PERIOD_S):
            process.send(signal.SIGSTOP)
            time.sleep((1 - share) * PERIOD_S)
            process.send(signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
