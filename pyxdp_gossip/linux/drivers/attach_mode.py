# SPDX-License-Identifier: BSD-2-Clause
"""Chooses between native and generic XDP, for the agent's program and for those of sockets."""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping
from typing import Final, TypeVar

from pyxdp_gossip.errors import HostError, KernelError
from pyxdp_gossip.linux.bpf import libbpf, links
from pyxdp_gossip.linux.bpf.failures import OCCUPIED_ERRNOS
from pyxdp_gossip.linux.drivers.native_xdp import LIMITS, why_refused, would_crash
from pyxdp_gossip.linux.drivers.quirks import resets_link, sockets_get_native_frames
from pyxdp_gossip.linux.netlink import Link, xdp_ports

T = TypeVar("T")
NON_DRIVER_ERRNOS: Final = frozenset((errno.EPERM, errno.EACCES, errno.ENODEV))


def attach_in_best_mode(
    device: Link, wanted: str, program_fd: int, attach: Callable[[str], T], *, sends: bool = True
) -> tuple[T, str, str]:
    """Calls `attach` with "native" or "skb". "auto" prefers native mode where that is safe.

    Args:
        program_fd: A program with which the driver's reason for a refusal can be queried.
        sends: Whether the program may return XDP_TX. If not, it cannot cause the crash of
            `would_crash` by itself, so "native" is obeyed.

    Returns:
        The result of `attach`, the mode, and the obstacle to native mode with its remedy, or "".

    Raises:
        HostError: The wanted mode is refused or unsafe, or another program occupies the device.
    """
    if wanted == "skb":
        return attach("skb"), "skb", ""
    why = would_crash((device, *xdp_ports(device)), libbpf.possible_cpus())
    if why and wanted == "native" and sends:
        raise HostError(why)
    if not why or wanted == "native":
        try:
            return attach("native"), "native", why
        except KernelError as error:
            is_occupied = error.code in OCCUPIED_ERRNOS and links.attached_mode(device.index)
            if is_occupied or error.code in NON_DRIVER_ERRNOS:
                raise
            # This repeats the native attach, which only works while no generic program is attached.
            why = why_refused(device, program_fd, error.code)
            if wanted == "native":
                raise KernelError(f"{error}; {why}", error.code) from None
    return attach("skb"), "skb", why


def attach_for_sockets(
    device: Link, wanted: str, program_fd: int, hints: Mapping[int, str]
) -> tuple[links.PinnedLink, str, list[str]]:
    """Attaches a program that redirects to AF_XDP sockets. Returns its link, mode and warnings."""
    link, mode, why = attach_in_best_mode(
        device,
        "skb" if wanted == "auto" and not sockets_get_native_frames(device) else wanted,
        program_fd,
        lambda mode: links.attach_xdp(None, program_fd, device.index, mode, hints),
        sends=False,
    )
    if mode == "native":
        return link, mode, list(filter(None, (why, resets_link(device))))
    # Generic mode is no surprise on other devices, most of which have no native XDP.
    is_unexpected = why and device.kind in LIMITS
    return link, mode, [f'using the slower mode "skb", because {why}'] if is_unexpected else []
