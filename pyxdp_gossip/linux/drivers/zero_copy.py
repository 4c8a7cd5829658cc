# SPDX-License-Identifier: BSD-2-Clause
"""Lists what a zero-copy socket must respect if the host's own traffic shares its queue.

In zero-copy mode the driver receives every packet of the queue into the UMEM, and copies those that
the XDP program passes to the host. The host's traffic then depends on the socket's frames, and on
driver code that otherwise never runs. In copy mode it depends on neither.
"""

from __future__ import annotations

from typing import Final

from pyxdp_gossip.linux import netlink

# The assumed size of an RX ring that the driver does not report. It is the default of mlx5.
USUAL_RX_RING: Final = 1024

ICE_MTU_MAX: Final = 1500
"""Above this MTU, ice accepts frames of several buffers, even if they exceed the MTU.

If such a frame is passed to the host, the driver mistakes a data address for a page, and so
corrupts kernel memory.

Source: ice_vsi_cfg_frame_size() and ice_construct_skb_zc() in Linux 6.12."""
ICE_PASSES_CHAINS_SINCE: Final = (7, 3)
"""The oldest release in which ice is known to use xdp_build_skb_from_zc() instead."""

NEEDS_PROGRAM_TO_SEND: Final = frozenset(
    {"ena", "gve", "i40e", "ice", "idpf", "igb", "igc", "ixgbe", "mlx5_core"}
)
"""Drivers that accept a zero-copy socket without an XDP program, but cannot send its packets.

Source: i40e_xsk_wakeup(), ice_xsk_wakeup(), igc_xsk_wakeup(), ixgbe_xsk_wakeup() and
mlx5e_xsk_wakeup() in Linux 6.12; gve_xsk_wakeup(), idpf_xsk_wakeup() and igb_xsk_wakeup() in Linux
7.3; ena_xdp_xsk_wakeup() in Amazon's own driver."""

NEEDS_PAGE_FRAMES: Final = frozenset({"ena"})
"""Drivers that have zero-copy only with frames of 4,096 bytes.

Source: ena_is_xsk_pool_params_allowed() in Amazon's own driver. That of Linux has no zero-copy."""

STOPS_AT_FULL_RING: Final = frozenset({"i40e", "ice", "idpf", "igb", "ixgbe"})
"""Drivers that may stop reading a queue when its socket's RX ring is full.

The host's packets then wait too. Without XDP_USE_NEED_WAKEUP, they drop the socket's frame instead.

Source: i40e_run_xdp_zc(), ice_run_xdp_zc(), ixgbe_run_xdp_zc() and __libeth_xsk_run_prog_slow() in
Linux 7.3. igb_run_xdp_zc() has the same branch, but then overwrites its result."""

REPEATS_BUFFERS: Final = frozenset({"igb"})
"""Drivers that may deliver a buffer twice if the fill ring has run empty.

Source: igb_alloc_rx_buffers_zc() in Linux 7.3. After a short allocation at the end of its ring, it
leaves an old length in the next descriptor."""


def vanishes_at_detach(device: netlink.Link, queue: int) -> bool:
    """Returns whether a queue may exist only while an XDP program is attached.

    Its socket must then be released, not only closed, before the detach. The kernel releases a
    queue some time after close(), and virtio_net refuses to release one that no longer exists
    (virtnet_xsk_pool_disable()). It then keeps a freed buffer pool, and Linux 7.3 crashes when the
    queue returns.
    """
    return device.kind == "virtio_net" and queue >= (netlink.stack_tx_queues(device) or 0)


def driver_frames(interface: str) -> int:
    """Returns how many frames the driver must always have: one for each descriptor of its RX ring.

    mlx5 reuses the frame of a passed packet only when it refills the same slot, one lap later. With
    fewer frames the lap never ends, and the queue stops receiving (mlx5e_post_rx_mpwqes() in Linux
    6.12).
    """
    return netlink.rx_ring_size(interface) or USUAL_RX_RING


def harm_to_host(device: netlink.Link, kernel: tuple[int, int]) -> str:
    """Returns how zero-copy mode damages the packets that are passed to the host, or ""."""
    if device.kind == "ice" and device.mtu > ICE_MTU_MAX and kernel < ICE_PASSES_CHAINS_SINCE:
        return f"the ice driver drops large packets for the host if the MTU exceeds {ICE_MTU_MAX}"
    return ""
