# SPDX-License-Identifier: BSD-2-Clause
"""Sizes the UMEM and the rings of an agent's AF_XDP loop, and binds its socket."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from pyxdp_gossip._native.rings import FillRing
from pyxdp_gossip.afxdp.umem import Registration, Umem
from pyxdp_gossip.afxdp.xsk import XskSocket
from pyxdp_gossip.afxdp.xsk_binding import address_of

# The maximum number of frames of one loop, enough to fill both the RX and the TX ring.
FRAMES_PER_QUEUE: Final = 4096
# The number of frames that is divided among the loops of an interface, 64 MiB at the usual frame
# size. With many queues each loop has few, but each queue also receives fewer strays. If a loop
# runs out of frames, the XDP program forwards the strays itself.
FRAMES_PER_INTERFACE: Final = 32768
FRAMES_MIN: Final = 256


def frames_per_queue(queues: int) -> int:
    """Returns the number of frames of each loop, which is a power of two."""
    share = 1 << (max(1, FRAMES_PER_INTERFACE // max(1, queues)).bit_length() - 1)
    return min(FRAMES_PER_QUEUE, max(share, FRAMES_MIN))


@dataclass(frozen=True, slots=True)
class SocketPlan:
    """The properties of a loop's socket that cannot change while it is bound.

    Attributes:
        mode: "zero-copy" or "copy"; or "skb" if the program is attached in generic mode.
        frame_size: the size of each UMEM frame in bytes.
        driver_frames: the number of frames that the UMEM has in addition to the loop's. In
            zero-copy mode the driver receives the host's own packets into them. They are never
            redirected to the loop, so that a frozen agent cannot stall the queue.
        is_multi_buffer: whether to ask for multi-buffer frames.
    """

    mode: str
    frame_size: int = 2048
    driver_frames: int = 0
    is_multi_buffer: bool = True


class LoopUmem(Umem):
    """The UMEM of one loop.

    Args:
        queues: the number of the interface's queues.
        wait_s: how long to wait for the kernel to release a closed socket's memory and queue.
    """

    def __init__(self, plan: SocketPlan, queues: int, numa_node: int | None, wait_s: float) -> None:
        frames = frames_per_queue(queues) + plan.driver_frames
        super().__init__(frames, frame_size=plan.frame_size, numa_node=numa_node)
        self.plan = plan
        self.wait_s = wait_s

    def _release_wait_s(self) -> float:
        return self.wait_s


class LoopSocket(XskSocket):
    """The socket of one loop. The driver's frames are on its fill ring before it is bound.

    A zero-copy bind takes away the queue's own buffers, so with an empty fill ring the host's
    packets would be dropped until the loop starts.
    """

    def __init__(self, umem: LoopUmem, interface: str, queue: int) -> None:
        self._plan, self._wait_s = umem.plan, umem.wait_s
        # A ring has at most 2048 entries, which 700,000 frames a second fill in 3 ms.
        entries = (umem.frames - umem.plan.driver_frames) // 2
        super().__init__(
            umem, interface, queue, mode=umem.plan.mode,
            rx_size=entries, tx_size=entries, completion_size=entries,
            fill_size=1 << (entries + umem.plan.driver_frames - 1).bit_length(),
            any_mtu=True,  # The XDP program does not redirect frames that are too large.
            several_buffers=umem.plan.is_multi_buffer,
        )  # fmt: skip

    def _release_wait_s(self) -> float:
        return self._wait_s

    def _bind(self, registration: Registration, attempt: str, sg_flag: int) -> int:
        # Each attempt has a new registration, and so an empty fill ring.
        if count := self._plan.driver_frames:
            size = self._plan.frame_size
            fill = FillRing(address_of(registration.first_rings[0]), self._umem.size, size)
            fill.reserve(count)
            fill.write(list(range(0, count * size, size)))
            fill.submit(count)
        return super()._bind(registration, attempt, sg_flag)
