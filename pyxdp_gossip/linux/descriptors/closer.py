# SPDX-License-Identifier: BSD-2-Clause
"""Closes AF_XDP sockets outside the caller's thread."""

from __future__ import annotations

import threading
from collections.abc import Callable


class Closer:
    """Runs each closing function in a thread of its own. Not thread-safe.

    Each socket's close waits for an RCU grace period (xsk_unbind_dev() in net/xdp/xsk.c). With 128
    queues that takes over a second, for which neither an agent nor an event loop may block.
    """

    def __init__(self) -> None:
        self._threads: list[threading.Thread] = []

    def start(self, close: Callable[[], None]) -> None:
        """Calls `close` in the background, or at once if the process can start no thread."""
        thread = threading.Thread(target=close, name="xg-close", daemon=True)
        try:
            thread.start()
        except RuntimeError:
            close()
        else:
            self._threads.append(thread)

    def wait(self, timeout_s: float | None = None) -> bool:
        """Waits until all sockets are closed, and returns whether they are."""
        for thread in self._threads:
            thread.join(timeout_s)
        self._threads = [thread for thread in self._threads if thread.is_alive()]
        return not self._threads
