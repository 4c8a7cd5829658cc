# SPDX-License-Identifier: BSD-2-Clause
"""Lets asyncio tasks wait for the packets of AF_XDP sockets."""

from __future__ import annotations

import contextlib
import math
import os
import select
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    import asyncio

    from _typeshed import HasFileno

    from pyxdp_gossip._native.rings import PacketReader, UdpPort

# The interval at which a waiting stream checks that its interfaces still exist. The kernel does not
# wake a waiting socket when its interface is removed.
CHECK_INTERVAL_S: Final = 1.0


class WaitableSocket(Protocol):
    """The socket methods that a stream uses while it waits for a packet."""

    def fileno(self) -> int:
        """Returns a descriptor that is readable when packets are pending."""

    def prepare_wait(self) -> None:
        """Hands all free frames to the kernel."""

    def check_bound(self) -> None:
        """Raises an error if the socket can no longer receive packets."""


def deadline_of(timeout_s: float | None) -> float:
    """Returns the time of `time.monotonic` at which a timeout ends. None never ends."""
    return math.inf if timeout_s is None else time.monotonic() + timeout_s


class LoopWaiter:
    """An epoll instance with some sockets, which stays in the event loop from one wait to the next.

    The loop never sees the sockets' own descriptors. So any thread may close a socket, and its
    descriptor may be used again at once. The waiter holds no reference to the sockets.

    Args:
        sockets: the sockets, or an epoll instance that already has them.
        reader: the sockets' rings.
    """

    def __init__(
        self, sockets: Sequence[HasFileno] | select.epoll, reader: PacketReader | UdpPort
    ) -> None:
        self._reader = reader
        if isinstance(sockets, select.epoll):  # Each nested instance would slow a wake-up down.
            self._epoll = select.epoll.fromfd(os.dup(sockets.fileno()))
        else:
            self._epoll = select.epoll()
            for socket in sockets:
                self._epoll.register(socket.fileno(), select.EPOLLIN)
        self._loop: asyncio.AbstractEventLoop | None = None  # The loop that has the descriptor.
        self._timer: asyncio.TimerHandle | None = None
        self._futures: list[asyncio.Future[None]] = []
        self._is_check_due = True

    def fileno(self) -> int:
        """Returns a descriptor that is readable while any of the sockets has packets."""
        return self._epoll.fileno()

    async def wait(self, sockets: Sequence[WaitableSocket], deadline: float) -> bool:
        """Returns True once packets are pending, or False at the deadline."""
        while not self._reader.prepare_wait():
            if self._is_check_due:
                self._is_check_due = False
                for socket in sockets:
                    socket.check_bound()
            if deadline != math.inf and time.monotonic() >= deadline:
                return False
            loop = self._register()
            # A bare future loses no cancellation. asyncio.wait_for() does, before Python 3.12.
            future = loop.create_future()
            self._futures.append(future)
            if deadline == math.inf:
                await future
                continue
            timer = loop.call_later(deadline - time.monotonic(), self._wake)
            try:
                await future
            finally:
                timer.cancel()
        return True

    def _register(self) -> asyncio.AbstractEventLoop:
        import asyncio  # The import is local so that synchronous programs do not load asyncio.

        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._unregister()
            self._loop, self._futures = loop, []
            loop.add_reader(self._epoll.fileno(), self._on_readable)
            self._timer = loop.call_later(CHECK_INTERVAL_S, self._on_timer, loop)
        return loop

    def _unregister(self) -> None:
        loop, self._loop = self._loop, None
        if loop and self._timer and not loop.is_closed():
            loop.remove_reader(self._epoll.fileno())
            self._timer.cancel()

    def _wake(self) -> bool:
        """Wakes the waiting tasks, and returns whether there were any."""
        futures, self._futures, has_woken = self._futures, [], False
        for future in futures:
            if not future.done():
                future.set_result(None)
                has_woken = True
        return has_woken

    def _on_readable(self) -> None:
        # asyncio polls once more before a woken task runs, and so reports its packets twice. If no
        # task waits, the loop must stop polling, or it would spin.
        if self._reader.has_packets() and not self._wake():
            self._unregister()

    def _on_timer(self, loop: asyncio.AbstractEventLoop) -> None:
        self._is_check_due = True
        if self._wake():
            self._timer = loop.call_later(CHECK_INTERVAL_S, self._on_timer, loop)
        else:
            self._unregister()

    def close(self) -> None:
        """Wakes the waiting tasks, which then find a socket closed. Any thread may call it."""
        if loop := self._loop:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(self._release)
                return
        self._epoll.close()

    def _release(self) -> None:
        self._wake()
        self._unregister()
        self._epoll.close()
