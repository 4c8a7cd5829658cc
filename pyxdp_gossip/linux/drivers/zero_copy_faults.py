# SPDX-License-Identifier: BSD-2-Clause
"""Lists the drivers on which `mode = "zero-copy"` is known to do harm.

The agent's XDP program passes the host's packets, and sends packets itself (XDP_TX) while a loop
sends through the same queue. Few other users of zero-copy mode do either.
"""

from __future__ import annotations

from typing import Final

from pyxdp_gossip.linux.drivers.zero_copy import harm_to_host
from pyxdp_gossip.linux.netlink import Link

I40E_MTU_MAX: Final = 3714
"""The largest MTU at which i40e sends the XDP program's packets intact in zero-copy mode.

To send a packet, the driver copies only its first buffer into one page. The kernel reserves 360
bytes of that page, so a larger packet is truncated.

Source: i40e_xmit_xdp_tx_ring() and xdp_convert_zc_to_xdp_frame() in Linux 7.3."""

ICE_SHARES_TX_RING_SINCE: Final = (6, 3)
"""Before this release, XDP_TX frees the entries of ice's TX ring as if none were a socket's.

Source: ice_clean_xdp_irq() in Linux 6.1."""

UNLOCKED_TX_RING: Final = frozenset({"ixgbe"})
"""Drivers in which XDP_TX picks its TX ring by CPU and a socket by queue, without a common lock.

Source: ixgbe_run_xdp_zc() and ixgbe_xmit_zc() in Linux 6.1 and 6.12."""

USE_COPY_MODE: Final = 'set [dataplane] mode = "auto", and restart the agent'


def zero_copy_fault(device: Link, kernel: tuple[int, int]) -> str:
    """Returns the reason to refuse zero-copy mode on a device, or "" if none is known."""
    why = harm_to_agent(device, kernel) or harm_to_host(device, kernel)
    return why and f"zero-copy mode is refused on {device.name}: {why}"


def harm_to_agent(device: Link, kernel: tuple[int, int]) -> str:
    """Returns how a zero-copy socket conflicts with an XDP program that sends, or ""."""
    why = ""
    if device.kind == "ice" and kernel < ICE_SHARES_TX_RING_SINCE:
        why = (
            "before Linux 6.3, the ice driver may crash if an AF_XDP socket and the XDP program "
            "both send"
        )
    elif device.kind in UNLOCKED_TX_RING:
        why = f"the {device.kind} driver may hang if an AF_XDP socket and the XDP program both send"
    elif device.kind == "i40e" and device.mtu > I40E_MTU_MAX:
        why = (
            f"the i40e driver truncates the XDP program's packets if the MTU exceeds {I40E_MTU_MAX}"
        )
    return why
