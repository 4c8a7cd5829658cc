# SPDX-License-Identifier: BSD-2-Clause
"""Lets the XDP program send from a zero-copy queue whose driver needs headroom for that.

In zero-copy mode, XDP_TX sends a copy of the frame, whose only headroom is its metadata
(xdp_convert_zc_to_xdp_frame()). So on such a driver the program reserves some metadata.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable
from functools import cache
from typing import Final

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.libxdp import lib

NEEDED: Final = {"virtio_net": 32}
"""The bytes that suffice for a driver's own header.

Without them, __virtnet_xdp_xmit_one() drops the frame."""

MAINLINE_SINCE: Final = (7, 3)
STABLE_SINCE: Final = {(6, 18): 50, (7, 2): 6}
"""The releases in which metadata is known to count as headroom, by commit 71283aaa6c65.

Older stable series have that commit too, but no zero-copy on virtio-net."""


def counts_metadata(release: str) -> bool:
    """Returns whether a kernel release, such as "6.18.50-cloud", is known to have that commit."""
    if not (numbers := re.match(r"(\d+)\.(\d+)(?:\.(\d+))?", release)):
        return False
    major, minor, patch = (int(number or 0) for number in numbers.groups())
    since = STABLE_SINCE.get((major, minor))
    return (major, minor) >= MAINLINE_SINCE or (since is not None and patch >= since)


@cache
def _kernel_obstacle() -> str:
    if not counts_metadata(os.uname().release):
        return "before Linux 7.3, 7.2.6 or 6.18.50"
    # A process without privileges can load neither program, which says nothing about the helper.
    if lib.xg_probe_adjust_meta() and not lib.xg_probe_xdp():
        return "on a kernel that refuses bpf_xdp_adjust_meta()"
    return ""


def why_xdp_cannot_send(device: netlink.Link) -> str:
    """Returns why the XDP program's packets would be lost in zero-copy mode, or ""."""
    if device.kind in NEEDED and (obstacle := _kernel_obstacle()):
        return f"{obstacle}, {device.kind} drops the XDP program's packets in zero-copy mode"
    return ""


def copy_mode_notice(device: netlink.Link) -> str:
    """Returns the notice that an agent uses copy mode in place of zero-copy mode, or ""."""
    why = why_xdp_cannot_send(device)
    return why and f"AF_XDP uses copy mode on {device.name}: {why}"


def bytes_to_reserve(interfaces: Iterable[str]) -> int:
    """Returns the headroom for the XDP program of these interfaces, or 0 if it is of no use.

    It does not depend on the agent's mode, because another program may borrow the queues.
    """
    needed = 0
    for name in interfaces:
        with contextlib.suppress(HostError):  # The attachment reports a missing interface.
            needed = max(needed, NEEDED.get(netlink.device_of(netlink.link(name)).kind or "", 0))
    return needed if needed and not _kernel_obstacle() else 0
