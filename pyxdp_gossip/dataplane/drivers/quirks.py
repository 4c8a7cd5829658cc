# SPDX-License-Identifier: BSD-2-Clause
"""Lists the side effects that attaching or detaching an XDP program has on some drivers."""

from __future__ import annotations

import os
from shlex import quote
from typing import Final

from pyxdp_gossip.bpf.kernel_release import release as release
from pyxdp_gossip.netlink import Link, has_rx_vlan_offload

RESETS_LINK: Final = frozenset({"i40e", "igb", "ixgbe"})
"""Drivers that reset the whole device on attach and detach, so the link may be down for seconds.

Source: igb_xdp_setup(), ixgbe_setup_tc() and i40e_xdp_setup() in Linux 7.3."""

RESET_LINK_UP_TO: Final = {"igc": (6, 12)}
"""Maps a driver to a Linux release in which attaching an XDP program still resets the link.

In Linux 7.3, these drivers keep the link up.

Source: igc_xdp_set_prog()."""

REFUSES_LARGER_MTU: Final = frozenset({"igb", "igc", "ixgbevf"})
"""Drivers that refuse to raise the MTU while an XDP program is attached.

Source: igb_change_mtu(), igc_change_mtu() and ixgbevf_change_mtu() in Linux 7.3."""

LOSES_PROGRAM_ON_RESET: Final = frozenset({"vmxnet3"})
"""Drivers that stop running the XDP program after a device reset, such as after a link flap.

The kernel still shows the program as attached. Tested on Linux 7.3: tests/vm/nics/test_agent.py."""


def resets_link(device: Link, kernel: str = "") -> str:
    """Returns a warning if the device's link goes down each time the agent starts, otherwise "".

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


def mtu_advice(device: Link, mode: str) -> str:
    """Returns a note to append to the advice to raise the MTU: the agent must be stopped first.

    Returns "" if the driver allows raising the MTU while an XDP program is attached.

    Args:
        mode: The XDP attach mode: "native", "skb" or "".
    """
    if mode != "native" or device.kind not in REFUSES_LARGER_MTU:
        return ""
    return (
        f" (stop the agent first: {device.kind} refuses a larger MTU while an XDP program is "
        "attached)"
    )


def double_tag_remedy(interface: Link, device: Link, mode: str) -> str:
    """Returns the command that prevents double VLAN tags in generic XDP, or "" if none is needed.

    If the NIC stripped a VLAN tag, the kernel keeps the tag in the packet's metadata. On
    transmission, the kernel inserts that tag in front of the header template's own tag, so the
    packet has two tags (generic_xdp_tx() in net/core/dev.c, Linux 7.3).

    Args:
        interface: The host's interface, which may be a VLAN interface.
        device: The device that receives the interface's frames.
        mode: The current or planned XDP attach mode.
    """
    if mode != "skb" or interface.vlan is None or not has_rx_vlan_offload(device.name):
        return ""
    return f"ethtool -K {quote(device.name)} rxvlan off"
