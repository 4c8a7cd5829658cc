# SPDX-License-Identifier: BSD-2-Clause
"""Runs the agent's event loop, which waits for descriptors and timers and coalesces wake-ups."""

from __future__ import annotations

import contextlib
import os
import select
import time
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import Final, Protocol

from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

# Housekeeping runs in the first iteration after HOUSEKEEPING_NS have passed. If nothing else has
# woken the loop by HOUSEKEEPING_LATEST_NS, the loop wakes up for housekeeping alone. A gossip
# heartbeat usually causes an iteration between these two times, which saves that wake-up.
HOUSEKEEPING_NS: Final = 240 * NS_PER_MS
HOUSEKEEPING_LATEST_NS: Final = 330 * NS_PER_MS
# After a slow iteration, the coalescing delay grows to the duration of that iteration, but to no
# more than this multiple of `coalesce_ns`.
COALESCE_INTERVALS_MAX: Final = 2

Handler = Callable[[int], object]
"""A callback that receives the time in ns of CLOCK_MONOTONIC."""
Reader = Callable[[int], bool | None]
"""A `Handler` that reads input. It returns True if unread input remains, so the loop cannot wait.
"""


class Timers(Protocol):
    """An object that schedules its own timers."""

    def next_timer(self) -> int | None:
        """Returns when `handle_timer` is due, in ns. The time may be in the past."""

    def handle_timer(self, now: int) -> None:
        """Handles the timers that are due."""


class EventLoop:
    """An event loop for one thread. Only `wake` may be called from other threads.

    Each iteration reads the input, handles the timers that are due, and calls `end_iteration`.
    An iteration costs nearly the same for one event as for many, so the loop waits for a
    coalescing delay between iterations. An urgent wake-up cuts that delay short.

    Args:
        main_reader: is called first in each iteration, whatever woke the loop.
        wake_fds: descriptors that are readable while `main_reader` has input.
        readers: maps each descriptor to the function that is called when it is readable.
        urgent_fds: descriptors that wake the loop when urgent input arrives. The descriptors are
            edge-triggered, so input that is already waiting causes no further wake-up.
            `main_reader` reads their input.
        timers: the object whose due timers are handled in each iteration, after the input.
        housekeeping: is called every HOUSEKEEPING_NS, or a little later.
        end_iteration: is called last in each iteration.
        flush_ns: the coalescing delay after an urgent wake-up.

    Attributes:
        coalesce_ns: the normal coalescing delay. It is 0 at first, and the creator of the loop
            later sets it to at least `flush_ns`.
        has_urgent_wakeup: whether an urgent wake-up caused the current iteration.
    """

    def __init__(
        self,
        main_reader: Reader,
        wake_fds: Iterable[int],
        readers: Mapping[int, Reader],
        *,
        urgent_fds: Iterable[int],
        timers: Timers,
        housekeeping: Handler,
        end_iteration: Handler,
        flush_ns: int,
    ) -> None:
        self._main_reader = main_reader
        self._timers = timers
        self._housekeeping = housekeeping
        self._end_iteration = end_iteration
        self.coalesce_ns = 0
        self._flush_ns = flush_ns
        self.has_urgent_wakeup = False
        self._last_housekeeping_at = self._last_iteration_at = self._delay_ns = 0
        self._has_backlog = False
        self._readers = dict(readers)
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        # `close` leaves the eventfd open, because a late `wake` may still write to it.
        weakref.finalize(self, os.close, self._wake).atexit = False
        with contextlib.ExitStack() as undo:
            self._epoll = undo.enter_context(select.epoll())
            self._urgent_epoll = undo.enter_context(select.epoll())
            for descriptor in (*urgent_fds, self._wake):
                self._urgent_epoll.register(descriptor, select.EPOLLIN | select.EPOLLET)
            for descriptor in (*wake_fds, *readers, self._urgent_epoll.fileno()):
                self._epoll.register(descriptor, select.EPOLLIN)
            self._stack = undo.pop_all()

    def close(self) -> None:
        """Closes the epoll instances. The caller's descriptors stay open."""
        self._stack.close()

    def wake(self) -> None:
        """Makes `run_once` return soon. Any thread may call it, at any time."""
        os.eventfd_write(self._wake, 1)

    def run_once(self) -> None:
        """Waits for input or a timer, and runs one iteration."""
        timer = self._timers.next_timer()
        ready = self._wait(timer)
        started_at = time.monotonic_ns()
        backlogs = [
            reader(time.monotonic_ns()) for reader in dict.fromkeys((self._main_reader, *ready))
        ]
        now = time.monotonic_ns()
        # `timer` was fetched before the input was read. If that input has set an earlier timer, the
        # next iteration handles it.
        if timer is not None and timer <= now:
            self._timers.handle_timer(now)
            self._last_iteration_at = now
        if now >= self._last_housekeeping_at + HOUSEKEEPING_NS:
            self._last_housekeeping_at = now
            self._housekeeping(now)
        self._end_iteration(now)
        elapsed = time.monotonic_ns() - started_at
        self._has_backlog = any(backlogs)
        longest = COALESCE_INTERVALS_MAX * self.coalesce_ns
        self._delay_ns = 0 if self._has_backlog else min(max(self.coalesce_ns, elapsed), longest)

    def _wait(self, timer: int | None) -> list[Reader]:
        """Waits for input or a timer, then for the coalescing delay, and returns the ready readers.

        The loop polls first, because the coalescing delay often passes during the poll and then
        needs no sleep of its own. Each sleep costs the kernel as much as a short iteration.
        """
        due = self._last_housekeeping_at + HOUSEKEEPING_LATEST_NS
        if timer is not None:
            due = min(due, timer)
        self.has_urgent_wakeup = False
        ready = self._poll(0 if self._has_backlog else due - time.monotonic_ns())
        if self._coalesce(due):
            ready = self._poll(0)
        self._last_iteration_at = time.monotonic_ns()
        return [self._readers[descriptor] for descriptor in ready if descriptor in self._readers]

    def _poll(self, timeout_ns: int) -> list[int]:
        """Waits for at most `timeout_ns`, and returns the readable descriptors."""
        ready = [descriptor for descriptor, _ in self._epoll.poll(max(0, timeout_ns) / NS_PER_S)]
        if self._urgent_epoll.fileno() in ready:
            self.has_urgent_wakeup |= bool(self._urgent_epoll.poll(0))
        return ready

    def _coalesce(self, due: int) -> bool:
        """Sleeps for the rest of the coalescing delay, and returns False if it had already passed.

        A timer at `due` or an urgent wake-up shortens the delay, but not below `flush_ns`.
        """
        soonest = self._last_iteration_at + min(self._delay_ns, self._flush_ns)
        end = (
            soonest
            if self.has_urgent_wakeup
            else min(self._last_iteration_at + self._delay_ns, max(due, soonest))
        )
        remaining = end - time.monotonic_ns()
        if remaining <= 0:
            return False
        if not self.has_urgent_wakeup:
            self.has_urgent_wakeup = bool(self._urgent_epoll.poll(remaining / NS_PER_S))
        if self.has_urgent_wakeup:
            time.sleep(max(0, soonest - time.monotonic_ns()) / NS_PER_S)
        return True
