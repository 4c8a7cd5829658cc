# SPDX-License-Identifier: BSD-2-Clause
"""Builds sock_diag requests (linux/inet_diag.h), and reads the network namespace's cookie."""

from __future__ import annotations

import socket
import struct
import sys
from collections.abc import Mapping

from pyxdp_gossip.netlink.messages import build_request
from pyxdp_gossip.netlink.socket import NLM_F_DUMP, host_error
from pyxdp_gossip.session import Address

Services = Mapping[tuple[Address, int], int]

SOCK_DIAG_BY_FAMILY = 20
SO_NETNS_COOKIE = 71

# struct inet_diag_req_v2: family, protocol, extensions, padding, states and a wildcard socket id.
REQUEST = struct.Struct("=BBBxI48x")
# Skips the nlmsghdr, and reads the source port and source address from struct inet_diag_msg.
RECORD = struct.Struct("=20x2s2x16s16x")

V4_MAPPED = bytes(10) + b"\xff\xff"
NO_ADDRESS = bytes(16)


def slots_of(services: Services) -> dict[tuple[bytes, bytes], int]:
    """Maps each service's (source port, source address) in inet_diag_msg format to its slot."""
    slots = {}
    for (address, port), slot in services.items():
        local = port.to_bytes(2, "big")
        slots[local, address.packed.ljust(16, b"\0")] = slot
        if address.version == 4:
            slots[local, V4_MAPPED + address.packed] = slot
    return slots


def dump_request(family: int, protocol: int, states: int) -> bytes:
    """Builds a request for all sockets of a protocol whose state is in the bit mask `states`."""
    return build_request(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, REQUEST.pack(family, protocol, 0, states))


def netns_cookie() -> int:
    """Returns the 64-bit cookie of the current network namespace, as BPF programs see it.

    Raises:
        HostError: The kernel is older than 5.14.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            value = probe.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8)
        except OSError as error:
            raise host_error(
                error, "read the network namespace's cookie (needs Linux 5.14)"
            ) from error
    return int.from_bytes(value, sys.byteorder)
