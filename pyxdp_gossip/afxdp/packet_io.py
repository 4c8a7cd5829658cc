# SPDX-License-Identifier: BSD-2-Clause
"""Receives and sends whole packets on a socket whose frames a `FramePool` manages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from pyxdp_gossip._native.rings import FramePool, PacketReader
from pyxdp_gossip.afxdp.link_watch import LinkWatch
from pyxdp_gossip.afxdp.loop_waiter import LoopWaiter, WaitableSocket, deadline_of
from pyxdp_gossip.afxdp.native_loop import NativeLoop
from pyxdp_gossip.afxdp.packet_stream import PacketStream, let_others_run, wait_for_any
from pyxdp_gossip.afxdp.receive_path import ReceivePath
from pyxdp_gossip.afxdp.umem import HINTS, Umem
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.bpf import failures

if TYPE_CHECKING:
    from typing_extensions import Buffer

    from pyxdp_gossip.afxdp.xsk_types import Words


class PacketIo(WaitableSocket):
    """The methods of `XskSocket` that work only on a socket from `XskSocket.open`."""

    interface: str
    queue: int
    fd: int
    _umem: Umem
    _frames: FramePool | None = None
    _path: ReceivePath | None = None
    _watch: LinkWatch | None = None
    _loop: NativeLoop | None = None
    _own_waiter: LoopWaiter | None = None
    _waiters: tuple[LoopWaiter, ...] = ()  # All waiters that have this socket.

    def _frame_pool(self) -> FramePool:
        if self.fd < 0:
            self.fileno()  # This raises the error for a closed or an inherited socket.
        if self._frames is None:
            raise ValueError(
                "this method needs a socket from XskSocket.open(); a socket from XskSocket() "
                "receives and sends only through its rx and tx rings"
            )
        return self._frames

    def packets(self, timeout_s: float | None = None) -> PacketStream:
        """Returns the received packets one by one, for a `for` or an `async for` loop.

        Args:
            timeout_s: the loop ends after this many seconds without a packet. With None it never
                ends.

        Returns:
            An iterator of writable memoryviews that start at the Ethernet header. A packet's memory
            is reused once nothing refers to its view, so use `bytes(packet)` to keep a copy.

        Raises:
            ValueError: the socket was opened with receive=False, or was not created by `open`.
            BufferError: during the loop, the application holds so many packets that no frame is
                left for receiving.
            HostError: during the loop, the interface was removed.
        """
        return PacketStream([self._rx_frame_pool()], [self], timeout_s, self._waiter)

    def _waiter(self) -> LoopWaiter:
        if self._own_waiter is None:
            self._own_waiter = make_waiter([self])
        return self._own_waiter

    async def readable(self, timeout_s: float | None = None) -> bool:
        """Waits in asyncio until packets are pending, for `receive_into` with a timeout of 0.

        Args:
            timeout_s: how long to wait, in seconds. None waits forever.

        Returns:
            False after the timeout.

        Raises:
            ValueError: the socket does not receive, or was closed.
            HostError: the interface was removed.
        """
        await let_others_run()
        return await self._waiter().wait([self], deadline_of(timeout_s))

    def _rx_frame_pool(self) -> FramePool:
        if self.fd < 0 or self._frames is None or self._path is None:
            self._frame_pool()  # This raises in the first two cases.
            raise ValueError("cannot receive: the socket was opened with receive=False")
        return self._frames

    def receive_into(self, places: Words, timeout_s: float | None = None) -> int:
        """Receives a burst of packets without creating an object for each packet.

        Args:
            places: a writable buffer of pairs of 64-bit integers, `array("Q", bytes(16 * n))` or
                `numpy.empty((n, 2), numpy.int64)`. Each pair is set to a packet's offset in
                `memory` and its length.
            timeout_s: how long to wait for the first packet, in seconds. None waits forever.

        Returns:
            The number of packets, 1..n, or 0 after the timeout. The packets may be read, changed
            and sent with `send_from` until the next `receive_into` call, which reuses their memory.

        Raises:
            ValueError: `places` is not such a buffer, or the socket does not receive.
            HostError: the interface was removed.
        """
        frames = self._frames
        if frames is None or self._path is None or self.fd < 0:  # This saves a call per burst.
            frames = self._rx_frame_pool()
        count = frames.receive_into(places)
        while count == 0 and wait_for_any([self], timeout_s):
            count = frames.receive_into(places)
        return count

    @property
    def memory(self) -> memoryview:
        """All frames, (frames * size,) bytes. The offsets of `receive_into` refer to this view."""
        self._frame_pool()
        return self._umem.memory

    def send(self, frames: Buffer | Iterable[Buffer]) -> int:
        """Sends whole frames, and returns when the kernel has accepted all of them.

        Args:
            frames: one frame that starts at the Ethernet header, as bytes or a view; or several
                frames, as a list, any other iterable, or a two-dimensional byte array with one
                frame per row. The frames are copied, so the caller may change them afterwards.

        Returns:
            The number of frames sent.

        Raises:
            ValueError: a frame is shorter than 14 bytes, or too long for the interface. The frames
                before it are sent.
            TypeError: a frame is not a bytes-like object.
            HostError: the kernel accepts no frames, because the interface is down or was removed.
        """
        pool = self._frame_pool()
        try:
            count = pool.send(frames)
        except OSError as error:
            raise self._send_error(error) from None
        if pool.oversized_len and self._watch:
            self._watch.check_sent(pool)
        return count

    def send_from(self, places: Words) -> int:
        """Sends packets that the last `receive_into` call returned, without copying them.

        Args:
            places: the offset and length of each packet, as `receive_into` wrote them:
                `places[:count]` of a NumPy array, or `places[: 2 * count]` of an `array`. An offset
                may be moved within its frame, which has 256 free bytes in front of the packet for
                additional headers.

        Returns:
            The number of packets sent. The first that exceeds the MTU causes a RuntimeWarning.

        Raises:
            ValueError: a packet is not from the last `receive_into` call, or was already sent. No
                packet is sent then.
            HostError: the kernel accepts no frames, because the interface is down or was removed.
        """
        return self._send_from(places, 0)

    def _send_from(self, places: Words, base: int) -> int:
        pool = self._frame_pool()
        try:
            count = pool.send_from(places, base)
        except OSError as error:
            raise self._send_error(error) from None
        if pool.oversized_len and self._watch:
            self._watch.check_sent(pool)
        return count

    def _run_bursts(
        self, handler: int, places: int, capacity: int, timeout_s: float | None,
        must_return: Callable[[], object],
    ) -> int:  # fmt: skip
        """Implements `Forwarder.run`."""
        pool = self._rx_frame_pool()
        if self._loop is None:
            self._serve_forwarder()
            self._loop = NativeLoop([pool], [0])
        return self._loop.run(handler, places, capacity, timeout_s, self, must_return)

    def _serve_forwarder(self) -> None:
        if self._path:
            self._path.serve_forwarder()

    def _send_error(self, error: OSError) -> HostError:
        what = f"cannot send on {self.interface}, queue {self.queue}"
        return failures.system_error(what, error.errno or 0, HINTS)


def make_waiter(sockets: Sequence[PacketIo]) -> LoopWaiter:
    """Returns a waiter for these sockets, which is closed with the first of them."""
    waiter = LoopWaiter(sockets, PacketReader([sock._rx_frame_pool() for sock in sockets]))
    for sock in sockets:
        sock._waiters += (waiter,)
    return waiter
