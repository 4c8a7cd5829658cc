# SPDX-License-Identifier: BSD-2-Clause
"""Opens the kernel's UDP and packet sockets, with which tests receive what a host sends."""

from __future__ import annotations

import socket
from typing import Any, Final

from tests.kernel.live_connection import WAIT_TIMEOUT_S
from tests.kernel.namespaces import Namespace

PATIENCE_S: Final = 30


def opened(family: int, where: str, port: int) -> socket.socket:
    made = socket.socket(socket.AF_INET if family == 4 else socket.AF_INET6, socket.SOCK_DGRAM)
    made.settimeout(WAIT_TIMEOUT_S)
    made.bind((where, port))
    return made


def raw(device: str) -> socket.socket:
    made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
    made.settimeout(WAIT_TIMEOUT_S)
    made.bind((device, 0))
    return made


def bound(namespace: Namespace, address: Any, port: int) -> socket.socket:
    """Returns a bound UDP socket in the namespace."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    made = namespace.run(socket.socket, family, socket.SOCK_DGRAM)
    made.bind((str(address), port))
    made.settimeout(PATIENCE_S)
    return made
