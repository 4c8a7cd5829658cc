# SPDX-License-Identifier: BSD-2-Clause
"""Sets the buffer sizes of a socket."""

from __future__ import annotations

import socket
from typing import Final

SO_SNDBUFFORCE: Final = 32  # asm-generic/socket.h
SO_RCVBUFFORCE: Final = 33


def set_buffers(sock: socket.socket, *, receive: int = 0, send: int = 0) -> None:
    """Sets the receive and send buffer sizes in bytes. A size of 0 leaves that buffer unchanged.

    The sysctl limits are overridden if this process has the privilege to do so.
    """
    for forced, bounded, size in (
        (SO_RCVBUFFORCE, socket.SO_RCVBUF, receive),
        (SO_SNDBUFFORCE, socket.SO_SNDBUF, send),
    ):
        if size:
            try:
                sock.setsockopt(socket.SOL_SOCKET, forced, size)
            except PermissionError:
                sock.setsockopt(socket.SOL_SOCKET, bounded, size)
