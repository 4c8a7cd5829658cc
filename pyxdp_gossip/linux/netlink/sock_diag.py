# SPDX-License-Identifier: BSD-2-Clause
"""Builds sock_diag requests (linux/inet_diag.h), and reads the network namespace's cookie."""

from __future__ import annotations

import socket
import struct
import sys
from collections.abc import Collection, Mapping
from itertools import pairwise

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.linux.netlink.messages import build_request
from pyxdp_gossip.linux.netlink.socket import NLM_F_DUMP, host_error

Services = Mapping[tuple[Address, int], int]

SOCK_DIAG_BY_FAMILY = 20
SO_NETNS_COOKIE = 71

# struct inet_diag_req_v2: family, protocol, extensions, padding, states and a wildcard socket id.
REQUEST = struct.Struct("=BBBxI48x")
# Skips the nlmsghdr, and reads the source port and source address from struct inet_diag_msg.
RECORD = struct.Struct("=20x2s2x16s16x")

REQ_BYTECODE = 1
# struct inet_diag_bc_op: the code, and the bytes to advance if the condition is true or false.
OPERATION = struct.Struct("=BBH")
BC_JMP, BC_S_GE, BC_S_LE = 1, 2, 3
# The kernel tries the ranges in turn for each socket, so further ports are merged into wider ones.
PORT_RANGES_MAX = 16

V4_MAPPED = bytes(10) + b"\xff\xff"
NO_ADDRESS = bytes(16)


def slots_of(services: Services) -> dict[tuple[bytes, bytes], int]:
    """Maps each service's (source port, source address) in inet_diag_msg format to its slot."""
    return {
        (port.to_bytes(2, "big"), form): slot
        for (address, port), slot in services.items()
        for form in forms_of(address)
    }


def forms_of(address: Address) -> tuple[bytes, ...]:
    """Returns how inet_diag_msg may hold an address. A dual-stack socket has the mapped form."""
    packed = address.packed
    return (packed.ljust(16, b"\0"), V4_MAPPED + packed) if address.version == 4 else (packed,)


def dump_request(family: int, protocol: int, states: int, ports: Collection[int] | None) -> bytes:
    """Builds a request for the sockets of a protocol whose state is in the bit mask `states`.

    Args:
        ports: The local ports, or None for all. The reply may also have ports between these.
    """
    values = {} if ports is None else {REQ_BYTECODE: _port_filter(_ranges(ports))}
    fixed = REQUEST.pack(family, protocol, 0, states)
    return build_request(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, fixed, values)


def _ranges(ports: Collection[int]) -> list[tuple[int, int]]:
    """Covers the ports with ascending, inclusive ranges that leave out the widest gaps."""
    ordered = sorted(ports)
    gaps = sorted(pairwise(ordered), key=lambda gap: gap[0] - gap[1])[: PORT_RANGES_MAX - 1]
    ends = sorted([*ordered[:1], *(port for gap in gaps for port in gap), *ordered[-1:]])
    return list(zip(ends[::2], ends[1::2], strict=True))


def _port_filter(ranges: list[tuple[int, int]]) -> bytes:
    """Builds a program that accepts the sockets whose local port is in one of the ranges.

    A jump to the end accepts a socket, and a jump to 4 bytes past the end rejects it. A
    comparison's operand is in the next operation (inet_diag_bc_run() in net/ipv4/inet_diag.c).
    """
    program = OPERATION.pack(BC_JMP, 4, 8)  # The port is above all ranges.
    for first, last in reversed(ranges):
        program = OPERATION.pack(BC_JMP, 4, 4 + len(program)) + program
        program = OPERATION.pack(BC_S_LE, 8, 12) + OPERATION.pack(0, 0, last) + program
        reject = 8 + len(program) + 4
        program = OPERATION.pack(BC_S_GE, 8, reject) + OPERATION.pack(0, 0, first) + program
    return program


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
