# SPDX-License-Identifier: BSD-2-Clause
"""Reads a guest's kernel log, and finds the messages that no test may cause."""

from __future__ import annotations

import os
import re
from typing import Final

# A test fails if the kernel logs a message of priority ERROR (KERN_ERR) or worse, or one that
# matches TRACE, such as the stack trace of a warning.
ERROR: Final = 3
TRACE: Final = re.compile(r"WARNING: |BUG: |Call Trace|page_pool.*stalled")
# igb flushes its TX ring in this way if a frame was queued without a carrier, as after a change
# of the MTU (igb_watchdog_task()). A ring that hangs causes further errors, which still count.
FLUSH: Final = re.compile(r"igb \S+ \S+: Reset adapter$")


class KernelLog:
    """A reader of the kernel messages that are logged after its creation."""

    def __init__(self) -> None:
        self._fd = os.open("/dev/kmsg", os.O_RDONLY | os.O_NONBLOCK)
        os.lseek(self._fd, 0, os.SEEK_END)

    def lines(self) -> list[str]:
        """Returns the records logged since the last call, each as "PRIORITY TEXT"."""
        found = []
        while True:
            try:
                head, text = os.read(self._fd, 8192).decode(errors="replace").split(";", 1)
            except BlockingIOError:
                return found
            found.append(f"{int(head.split(',')[0]) & 7} {text.splitlines()[0]}")

    def errors(self) -> list[str]:
        """Returns the errors and stack traces logged since the last read."""
        lines = (line for line in self.lines() if not FLUSH.search(line))
        return [line for line in lines if int(line[0]) <= ERROR or TRACE.search(line)]

    def close(self) -> None:
        """Closes /dev/kmsg."""
        os.close(self._fd)
