# SPDX-License-Identifier: BSD-2-Clause
"""Redraws the page with curses and handles key presses, until `q` or a signal ends it."""

from __future__ import annotations

import curses
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final, NoReturn

from pyxdp_gossip.cli.top.page import ORDERS, page
from pyxdp_gossip.cli.top.sample import Sampler
from pyxdp_gossip.errors import HostError

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
# The interval between the first two samples. It is short because no rate can be shown until the
# second sample is taken.
FIRST_INTERVAL_S: Final = 0.5
PAUSED: Final = "PAUSED"


class StoppedError(BaseException):
    """Raised on a terminating signal, so that unwinding the stack restores the terminal."""


def _stop(number: int, frame: FrameType | None) -> NoReturn:
    raise StoppedError


@contextmanager
def _ended_by_signals() -> Iterator[None]:
    before = {number: signal.signal(number, _stop) for number in STOP_SIGNALS}
    try:
        yield
    except (StoppedError, KeyboardInterrupt):
        pass
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def run(source: Sampler, interval_s: float) -> None:
    """Shows the page until `q` or a signal ends it, and then restores the terminal.

    Raises:
        HostError: The terminal does not support cursor addressing.
    """
    try:
        curses.setupterm()
        has_cursor_addressing = curses.tigetstr("cup")
    except curses.error:
        has_cursor_addressing = None
    if not has_cursor_addressing:
        raise HostError(
            "this terminal cannot position the cursor: set TERM, or use `pyxdp-gossip status`"
        )
    with _ended_by_signals():
        curses.wrapper(_Screen(source, interval_s).run)


class _Screen:
    def __init__(self, source: Sampler, interval_s: float) -> None:
        self._source = source
        self._interval_s = interval_s
        self._order = "h"
        self._is_paused = False
        self._before = self._now = source.sample(time.monotonic_ns())

    def run(self, window: curses.window) -> None:
        """Redraws the window after each sample and each key press."""
        if curses.tigetstr("civis"):
            curses.curs_set(0)
        due = time.monotonic() + min(FIRST_INTERVAL_S, self._interval_s)
        while True:
            self._draw(window)
            window.timeout(max(0, round(1000 * (due - time.monotonic()))))
            key = window.getch()
            if key in (ord("q"), ord("Q")):
                return
            if key == ord("p"):
                self._is_paused = not self._is_paused
            if 0 <= key < 128 and chr(key) in ORDERS:
                self._order = chr(key)
            if time.monotonic() >= due:
                due = time.monotonic() + self._interval_s
                self._sample()

    def _sample(self) -> None:
        if not self._is_paused:
            self._before, self._now = self._now, self._source.sample(time.monotonic_ns())

    def _draw(self, window: curses.window) -> None:
        height, width = window.getmaxyx()
        lines = page(self._before, self._now, self._order, width - 1, height)
        window.erase()
        for number, line in enumerate(lines):
            is_heading = number == 0 or (number > 0 and not lines[number - 1])
            window.addstr(number, 0, line, curses.A_BOLD if is_heading else curses.A_NORMAL)
        if self._is_paused and width > len(PAUSED) + 1:
            window.addstr(0, width - 1 - len(PAUSED), PAUSED, curses.A_REVERSE)
        window.refresh()
