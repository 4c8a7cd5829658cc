# SPDX-License-Identifier: BSD-2-Clause
"""Helps a test to open sockets in the namespaces of a box."""

import ctypes
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from pyxdp_gossip.popbox import names

CLONE_NEWNET: Final = 0x40000000
FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
VIPS: Final = {4: names.VIP4, 6: names.VIP6}

_libc = ctypes.CDLL(None, use_errno=True)


@contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Moves the calling thread into a network namespace. Sockets created there stay there."""
    with (
        open("/proc/thread-self/ns/net", "rb") as home,
        open(f"/run/netns/{namespace}", "rb") as there,
    ):
        try:
            assert _libc.setns(there.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
            yield
        finally:
            assert _libc.setns(home.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
