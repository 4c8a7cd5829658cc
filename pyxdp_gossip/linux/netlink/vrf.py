# SPDX-License-Identifier: BSD-2-Clause
"""Binds sockets to the VRF of their interface, as `ip vrf exec` does."""

from __future__ import annotations

import socket
from typing import Final

# From include/uapi/asm-generic/socket.h (Linux 5.0). Python's socket module lacks this constant.
SO_BINDTOIFINDEX: Final = 62


def bind_to_vrf(sock: socket.socket, vrf: int) -> None:
    """Binds a socket to a VRF device, so that it can use the VRF's addresses and routes.

    Args:
        vrf: The index of the VRF device. With 0, the socket is left unchanged.

    Raises:
        OSError: The device no longer exists.
    """
    if vrf:
        bind_to_device(sock, vrf)


def bind_to_device(sock: socket.socket, index: int) -> None:
    """Restricts a socket to sending and receiving on one device.

    Raises:
        OSError: The device no longer exists.
    """
    sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, index)
