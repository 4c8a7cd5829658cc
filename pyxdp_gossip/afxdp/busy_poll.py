# SPDX-License-Identifier: BSD-2-Clause
"""Enables busy polling: a socket's thread polls the driver instead of waiting for interrupts."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
from pathlib import Path
from typing import Final

from pyxdp_gossip._native import BURST
from pyxdp_gossip.errors import HostError

AF_XDP: Final = 44
SO_BUSY_POLL: Final = 46
SO_PREFER_BUSY_POLL: Final = 69  # Linux 5.11
SO_BUSY_POLL_BUDGET: Final = 70  # Linux 5.11

# The longest time that one system call polls. The value is from the kernel documentation.
BUSY_POLL_US: Final = 20
# The maximum number of frames per poll, which equals one burst of the loop.
NAPI_BUDGET: Final = BURST
# The number of empty polls after which the kernel enables interrupts again (napi_defer_hard_irqs).
DEFER_IRQS: Final = 2
# The value for gro_flush_timeout. If the loop has not polled for this long, the kernel polls the
# queue itself, so that a frozen loop cannot stall the queue.
FLUSH_TIMEOUT_NS: Final = 200_000

HINTS: Final = {
    errno.ENOPROTOOPT: "needs Linux 5.11, built with CONFIG_NET_RX_BUSY_POLL: remove [dataplane] "
    "busy_poll",
    errno.EPERM: "needs CAP_NET_ADMIN: run as root",
}


def prefer_busy_polling(fd: int, interface: str) -> None:
    """Configures a socket so that system calls on it poll the driver.

    Args:
        fd: the descriptor of an AF_XDP socket. The caller keeps ownership.
        interface: the interface's name, for the error message.

    Raises:
        HostError: the kernel refused busy polling. The message names what is missing.

    Source: Documentation/networking/napi.rst of the kernel, "Busy polling".
    """
    options = (
        (SO_PREFER_BUSY_POLL, 1), (SO_BUSY_POLL, BUSY_POLL_US), (SO_BUSY_POLL_BUDGET, NAPI_BUDGET)
    )  # fmt: skip
    with socket.socket(AF_XDP, socket.SOCK_RAW, 0, fileno=os.dup(fd)) as duplicate:
        for option, value in options:
            try:
                duplicate.setsockopt(socket.SOL_SOCKET, option, value)
            except OSError as error:
                hint = HINTS.get(error.errno or 0, "remove [dataplane] busy_poll")
                raise HostError(
                    f"cannot enable busy polling on {interface}: {error.strerror} ({hint})"
                ) from None


def advice(interface: str, net: Path = Path("/sys/class/net")) -> str:
    """Returns one line on how to set up the interface so that busy polling replaces interrupts.

    Args:
        net: the sysfs directory that lists the interfaces. Tests pass their own directory.
    """
    wanted = (
        ("napi_defer_hard_irqs", DEFER_IRQS),
        ("gro_flush_timeout", FLUSH_TIMEOUT_NS),
        ("threaded", 0),  # With threaded NAPI, a kernel thread competes for the same polls.
    )
    missing = []
    for name, value in wanted:
        found = _read(net / interface / name)
        if found is not None and bool(found) != bool(value):
            missing.append(f"`echo {value} > {net / interface / name}`")
    if not missing:
        return f"busy polling on {interface}: each loop's thread keeps one CPU busy"
    return f"{interface} still raises interrupts during busy polling: run {', '.join(missing)}"


def _read(path: Path) -> int | None:
    """Reads an integer from sysfs, or returns None if this kernel or interface lacks the file."""
    with contextlib.suppress(OSError, ValueError):
        return int(path.read_text())
    return None
