# SPDX-License-Identifier: BSD-2-Clause
"""Opens UDP sockets in the namespaces of a box, and names the option that clears DF."""

from __future__ import annotations

import socket

from pyxdp_gossip.popbox.namespaces import inside
from tests.box.sockets import FAMILIES
from tests.waiting import WAIT_TIMEOUT_S

IP_MTU_DISCOVER, IP_PMTUDISC_DONT = 10, 0  # From linux/in.h; the socket module lacks them.


def udp_socket(namespace: str, family: int, address: str, port: int) -> socket.socket:
    with inside(namespace):
        made = socket.socket(FAMILIES[family], socket.SOCK_DGRAM)
    made.settimeout(WAIT_TIMEOUT_S)
    made.bind((address, port))
    return made
