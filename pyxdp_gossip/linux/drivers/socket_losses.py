# SPDX-License-Identifier: BSD-2-Clause
"""Lists the devices on which a program's AF_XDP sockets miss frames, each with its remedy."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import Final

from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.drivers.native_xdp import reveal_headers
from pyxdp_gossip.linux.drivers.quirks import LOSES_PROGRAM_ON_RESET, sockets_get_native_frames
from pyxdp_gossip.linux.netlink.ethtool import has_gro

DISABLE_GRO: Final = "ethtool -K {name} gro off rx-gro-hw off"


def merged_segments(device: netlink.Link) -> str:
    """Returns a warning if a lower device merges TCP segments before generic XDP runs, or "".

    The kernel turns GRO off only for the device that has the program (netif_elide_gro()), and
    drops a packet that exceeds a socket's frame (xsk_rcv_check()).
    """
    merging = filter(has_gro, netlink.lowest_devices(device.index))
    commands = "; ".join(DISABLE_GRO.format(name=quote(name)) for name in merging)
    return commands and (
        f"GRO merges TCP segments below {device.name} into packets that are too long for AF_XDP: "
        f"run `{commands}`"
    )


def hidden_headers(device: netlink.Link) -> str:
    """Returns a warning if a socket's filter matches no port in native mode, or ""."""
    command = reveal_headers(device)
    return command and (
        f"at an MTU of {device.mtu}, an AF_XDP filter cannot read the packets of {device.name} in "
        f"native mode: run `{command}`"
    )


def native_losses(device: netlink.Link) -> Iterator[str]:
    """Yields a warning for each way in which sockets miss frames behind any native program."""
    if not sockets_get_native_frames(device):
        yield (
            f"AF_XDP sockets on {device.name} receive nothing from a native XDP program: attach it "
            'in mode "skb"'
        )
    if device.kind in LOSES_PROGRAM_ON_RESET:
        yield (
            f"{device.kind} stops running a native XDP program when the link of {device.name} "
            'flaps, and packets then bypass AF_XDP: use mode "skb"'
        )
