# SPDX-License-Identifier: BSD-2-Clause
"""Lists the side effects that attaching or detaching an XDP program has on some drivers."""

from __future__ import annotations

import os
from typing import Final

from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.kernel_release import release as release
from pyxdp_gossip.linux.netlink import Link, has_rx_vlan_offload, lowest_devices
from pyxdp_gossip.linux.netlink.device import has_xdp_xmit

RESETS_LINK: Final = frozenset({"i40e", "igb", "ixgbe"})
"""Drivers that reset the whole device on attach and detach, so the link may be down for seconds.

Source: igb_xdp_setup(), ixgbe_setup_tc() and i40e_xdp_setup() in Linux 7.3."""

RESET_LINK_UP_TO: Final = {"igc": (6, 12)}
"""Maps a driver to a Linux release in which attaching an XDP program still resets the link.

In Linux 7.3, these drivers keep the link up.

Source: igc_xdp_set_prog()."""

LOSES_PROGRAM_ON_RESET: Final = frozenset({"vmxnet3"})
"""Drivers that stop running the XDP program after a device reset, such as after a link flap.

The kernel still shows the program as attached. Tested on Linux 7.3: tests/vm/nics/test_agent.py."""


def resets_link(device: Link, kernel: str = "") -> str:
    """Returns a warning if the device's link goes down when XDP is attached, otherwise "".

    Args:
        kernel: A kernel release as `uname -r` prints it, or "" for the running kernel.
    """
    last_affected = RESET_LINK_UP_TO.get(device.kind or "", (0, 0))
    if device.kind not in RESETS_LINK and release(kernel or os.uname().release) > last_affected:
        return ""
    return (
        f"the link of {device.name} goes down for up to several seconds when an XDP program is "
        "attached or detached"
    )


KEEP_PROGRAM: Final = (
    'to keep the program attached during a restart, set [host] on_stop = "stay", or stop the '
    "agent with SIGHUP"
)


def removes_tags(device: Link) -> bool:
    """Returns whether frames lose their VLAN tag before a generic XDP program sees them.

    On a bond or a bridge they always do, because __netif_receive_skb_core() has already run for the
    port (net/core/dev.c, Linux 7.3).
    """
    return has_rx_vlan_offload(device.name) or bool(lowest_devices(device.index))


def sockets_get_native_frames(device: Link) -> bool:
    """Returns whether a device's AF_XDP sockets receive what its native XDP program redirects.

    A bond runs the program on the queues of its ports, and hv_netvsc on those of its virtual
    function, if it has one. The kernel drops a frame that did not arrive on the socket's own device
    (xsk_rcv_check() in net/xdp/xsk.c, Linux 7.3).
    """
    if device.kind == "hv_netvsc":
        return not lowest_devices(device.index)
    return device.kind != "bond"


def delivers_xdp_tx(device: Link) -> bool:
    """Returns whether the frames that a native XDP program sends are known to leave the device.

    A veth drops them unless its peer has GRO or an XDP program. With GRO alone, a kernel without
    commit f16b8c6a656e holds them back, which no interface reports. Linux 7.3 has that commit.
    """
    if device.kind != "veth":
        return True
    return release(os.uname().release) >= (7, 3) and bool(has_xdp_xmit(device.index))


def most_added_queues(device: Link, cpus: int) -> int:
    """Returns how many RX queues a native program may add to a device (virtnet_xdp_set())."""
    has_spare = device.kind == "virtio_net" and device.rx_queues + cpus <= device.max_queues
    return cpus if has_spare else 0


def can_send(device: Link, queue: int, mode: str) -> bool:
    """Returns whether the kernel processes the TX ring of a socket in this mode.

    Copy mode needs a TX queue of the stack (__xsk_generic_xmit()). On virtio_net zero-copy mode
    does too, because virtnet_poll_tx() skips the queues that were added for XDP.
    """
    if mode == "zero-copy" and device.kind != "virtio_net":
        return True
    return queue < (netlink.stack_tx_queues(device) or device.tx_queues)
