# SPDX-License-Identifier: BSD-2-Clause
"""Iterates over the packets of AF_XDP sockets, with or without asyncio."""

from __future__ import annotations

import math
import select
import time
import types
from collections.abc import AsyncIterator, Callable, Generator, Iterator, Sequence
from functools import cache, partial
from typing import Final

from pyxdp_gossip._native.rings import PacketReader
from pyxdp_gossip.afxdp.loop_waiter import CHECK_INTERVAL_S, LoopWaiter, WaitableSocket, deadline_of

BURST: Final = 64  # The stream yields to other asyncio tasks after this many packets.


@types.coroutine
def let_others_run() -> Generator[None, None, None]:
    """Does what `asyncio.sleep(0)` does, without the import of asyncio."""
    yield


def wait_for_any(sockets: Sequence[WaitableSocket], timeout_s: float | None) -> bool:
    """Returns whether any socket received a packet in time. A timeout of None waits forever."""
    deadline, poll = deadline_of(timeout_s), select.poll()
    for socket in sockets:
        socket.prepare_wait()
        poll.register(socket.fileno(), select.POLLIN)
    while True:
        wait_s = max(0.0, min(CHECK_INTERVAL_S, deadline - time.monotonic()))
        if any(event & select.POLLIN for _, event in poll.poll(math.ceil(wait_s * 1000))):
            return True
        if time.monotonic() >= deadline:
            return False
        for socket in sockets:
            socket.check_bound()
            socket.prepare_wait()


class PacketStream(PacketReader, Iterator[memoryview], AsyncIterator[memoryview]):
    """An iterator over the packets of one or more sockets, for both `for` and `async for`.

    Each packet is a writable memoryview that starts at the Ethernet header. The socket reuses a
    packet's memory once nothing refers to the view or to a slice of it. To keep many packets, copy
    them with `bytes(packet)`. `XskSocket.packets()` and `XskSockets.packets()` create the stream.
    """

    def __init__(
        self,
        _pools: object,
        sockets: Sequence[WaitableSocket],
        timeout_s: float | None,
        waiter: Callable[[], LoopWaiter] | None = None,
    ) -> None:
        self._sockets = sockets
        self._waiter = waiter or cache(partial(LoopWaiter, sockets, self))
        self._timeout_s = timeout_s
        self._packet_count = 0

    def take(self) -> memoryview | None:
        """Returns the next pending packet, or None. This is the earlier name of `next_packet`."""
        return self.next_packet()

    def _wait(self) -> memoryview:
        while wait_for_any(self._sockets, self._timeout_s):
            packet = self.next_packet()
            if packet is not None:
                return packet
        raise StopIteration

    async def __anext__(self) -> memoryview:
        self._packet_count += 1
        if self._packet_count % BURST == 0:
            await let_others_run()
        while (packet := self.next_packet()) is None:
            if not await self._waiter().wait(self._sockets, deadline_of(self._timeout_s)):
                raise StopAsyncIteration
        return packet
