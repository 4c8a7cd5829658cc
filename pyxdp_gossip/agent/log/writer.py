# SPDX-License-Identifier: BSD-2-Clause
"""Writes the log from a separate thread, so that a slow reader never blocks the agent."""

from __future__ import annotations

import atexit
import os
import select
import threading
from queue import Full, Queue
from typing import Final

QUEUE_CAPACITY: Final = 4096  # the capacity of the queue; further lines are dropped and counted
FLUSH_TIMEOUT_S: Final = (
    1.0  # how long the process waits at exit for the queued lines to be written
)


class LogWriter:
    """Queues lines and writes them from a thread, because writing to the log may block or fail.

    Args:
        descriptor: the log's file descriptor, which this class never closes.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._lines: Queue[str] = Queue(QUEUE_CAPACITY)
        self._lost = 0
        threading.Thread(target=self._run, name="pyxdp-gossip-log", daemon=True).start()
        atexit.register(self.finish)

    def write(self, line: str) -> None:
        """Queues a line. It never blocks and never fails."""
        try:
            self._lines.put_nowait(line)
        except Full:
            self._lost += 1

    def flush(self) -> None:
        """Does nothing, because the thread writes each line as soon as it can."""

    def fileno(self) -> int:
        """Returns the log's file descriptor."""
        return self._descriptor

    def finish(self) -> None:
        """Waits until all queued lines are written, for at most FLUSH_TIMEOUT_S."""
        done = self._lines.all_tasks_done
        with done:
            done.wait_for(lambda: not self._lines.unfinished_tasks, FLUSH_TIMEOUT_S)

    def _run(self) -> None:
        while True:
            line = self._lines.get()
            lost, self._lost = self._lost, 0
            if lost:
                line = f"{line.rstrip()} lines_lost={lost}\n"
            try:
                self._write(line.encode(errors="backslashreplace"))
            except OSError:
                self._lost += lost + 1
            self._lines.task_done()

    def _write(self, rest: bytes) -> None:
        while rest:
            # Wait until the descriptor is writable. Other code that shares it may have set
            # O_NONBLOCK, and a write to a full pipe would then fail.
            select.select((), (self._descriptor,), ())
            rest = rest[os.write(self._descriptor, rest) :]
