# SPDX-License-Identifier: BSD-2-Clause
"""Lets a program remove its box when a signal ends it.

The processes of a box have their own sessions, so they outlive a program that exits without closing
the box. Python unwinds its stack after SIGINT, but SIGTERM and SIGHUP end it at once.
"""

import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from pyxdp_gossip.popbox import leftovers

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
SHUTDOWN_TIMEOUT_S = 60.0
"""The time that a program has after SIGTERM to remove its box."""


@contextmanager
def interruptible() -> Iterator[None]:
    """Raises KeyboardInterrupt for the first of SIGNALS. Only the main thread can use it.

    Further signals have no effect, so that they do not interrupt the clean-up. Under `nohup`,
    SIGHUP stays ignored.
    """
    is_interrupted = False

    def interrupt(*_: object) -> None:
        nonlocal is_interrupted
        if not is_interrupted:
            is_interrupted = True
            raise KeyboardInterrupt

    before = {
        number: signal.signal(number, interrupt)
        for number in SIGNALS
        if number == signal.SIGTERM or signal.getsignal(number) != signal.SIG_IGN
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def terminate(program: "subprocess.Popen[Any]") -> None:
    """Ends an interruptible program, if it still runs, and waits until its box is removed."""
    if program.poll() is not None:
        return
    program.terminate()
    try:
        program.communicate(timeout=SHUTDOWN_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        program.kill()
        program.wait()
        leftovers.clear_dead()
