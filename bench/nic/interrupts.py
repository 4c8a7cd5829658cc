# SPDX-License-Identifier: BSD-2-Clause
"""Defers SIGINT, SIGTERM and SIGHUP to the next pause of the benchmark.

An exception at an arbitrary point could leave a thread behind that is still attaching a program,
or could skip closing a socket before its program is detached, which has crashed kernels.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
POLL_S: Final = 0.05

_received: list[int] = []


@contextmanager
def deferred() -> Iterator[None]:
    """Raises KeyboardInterrupt for these signals only in `pause`, or when the context ends."""
    _received.clear()
    before = {
        signum: signal.signal(signum, lambda number, _: _received.append(number))
        for signum in SIGNALS
    }
    try:
        yield
    except Exception:
        pause(0)  # Ctrl-C also reaches a running `ip`, whose failure is then only a consequence.
        raise
    finally:
        for signum, handler in before.items():
            signal.signal(signum, handler)
    pause(0)


def pause(seconds: float) -> None:
    """Sleeps, and then raises KeyboardInterrupt if a signal has arrived."""
    if not _received:
        time.sleep(seconds)
    if _received:
        raise KeyboardInterrupt


def wait_until(condition: Callable[[], object], timeout_s: float) -> bool:
    """Polls until `condition` is true, and returns False if the timeout expires first."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        pause(POLL_S)
    return True
