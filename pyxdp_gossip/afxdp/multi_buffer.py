# SPDX-License-Identifier: BSD-2-Clause
"""Decides when an AF_XDP socket needs multi-buffer frames, and how many buffers a frame may use."""

from __future__ import annotations

from typing import Final, Literal

from pyxdp_gossip._native import BUFFERS_MAX
from pyxdp_gossip.afxdp.umem import FRAME_SIZES, WHOLE_KIB_DRIVERS, frame_capacity
from pyxdp_gossip.linux.drivers.zero_copy import NEEDS_PAGE_FRAMES
from pyxdp_gossip.linux.netlink import Link
from pyxdp_gossip.linux.netlink.device import query_netdev

MultiBufferMode = bool | Literal["long"]
"""Selects when a socket uses multi-buffer frames.

* False: never.
* True: wherever the kernel and the device support them.
* "long": like True in copy mode. In zero-copy mode, only if a frame of the interface's MTU is too
  long for one buffer.
"""

# The kernel adds these bytes to the MTU before it compares the MTU with the buffer size: Ethernet,
# two VLAN tags and the checksum (ETH_PAD_LEN in net/xdp/xsk_buff_pool.c, Linux 6.18.24).
ETH_PAD_LEN: Final = 26
# Earlier kernels drop a multi-buffer frame that is redirected to a socket, even if it would fit.
SOCKETS_TAKE_MULTI_BUFFER_SINCE: Final = (6, 6)


def fits_one_buffer(mtu: int, frame_size: int, whole_kib: bool = False) -> bool:
    """Returns whether a packet of this MTU fits into one UMEM frame of `frame_size` bytes."""
    return mtu + ETH_PAD_LEN <= frame_capacity(frame_size, whole_kib)


def needs_multi_buffer_program(mtu: int) -> bool:
    """Returns whether drivers may refuse a native program without multi-buffer support."""
    return not fits_one_buffer(mtu, min(FRAME_SIZES))


def frame_size_for(mtu: int, whole_kib: bool = False) -> int:
    """Returns the UMEM frame size in bytes that holds the headroom and a packet of this MTU."""
    small, large = FRAME_SIZES
    return small if fits_one_buffer(mtu, small, whole_kib) else large


def zero_copy_frame_size(device: Link) -> int:
    """Returns the UMEM frame size in bytes that a device needs in zero-copy mode."""
    if device.kind in NEEDS_PAGE_FRAMES:
        return max(FRAME_SIZES)
    return frame_size_for(device.mtu, device.kind in WHOLE_KIB_DRIVERS)


def needs_multi_buffer(wanted: MultiBufferMode, zero_copy: bool, mtu: int, frame_size: int) -> bool:
    """Returns whether a socket should be bound with XDP_USE_SG.

    In zero-copy mode the flag reduces a buffer's capacity. The kernel stores the list of further
    buffers at the end of the first buffer, so only 1408 of 2048 bytes remain for the frame
    (xsk_pool_get_rx_frame_size() in include/net/xdp_sock_drv.h, Linux 6.18.24). In copy mode the
    flag costs nothing, and it is useful because merged packets can be longer than the MTU.
    """
    if wanted == "long" and zero_copy:
        return not fits_one_buffer(mtu, frame_size)
    return bool(wanted)


def zero_copy_buffers(index: int) -> int:
    """Returns how many buffers per frame the driver supports in zero-copy mode, or 1 if unknown.

    Args:
        index: the interface index.
    """
    device = query_netdev(index)
    if isinstance(device, str) or device.zero_copy_buffers is None:
        return 1
    return max(1, min(device.zero_copy_buffers, BUFFERS_MAX))
