# SPDX-License-Identifier: BSD-2-Clause
"""Tests by ICMP echo whether packets as large as the interface's MTU reach another host."""

from __future__ import annotations

import os
import socket
import struct
import time
from contextlib import suppress
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.network.sockets import MTU_DISCOVER, PMTUDISC_PROBE, bind_local
from pyxdp_gossip.forward.checksum import folded_sum
from pyxdp_gossip.linux.netlink.vrf import bind_to_vrf

REPLY_TIMEOUT_S: Final = 0.3
SMALL_PROBE_BYTES: Final = 128
ICMP_HEADER: Final = struct.Struct("!BBHHH")
# The ICMP type of an echo request, by IP version (RFC 792, RFC 4443 section 4.1).
REQUEST: Final = {4: 8, 6: 128}
REPLY: Final = {4: 0, 6: 129}
IP_HEADER: Final = {4: 20, 6: 40}


def probe_mtu(own: Address, other: str, mtu: int, vrf: int) -> int:
    """Tests whether packets of `mtu` bytes are lost on the path to the host `other`.

    Returns:
        `mtu` if a small echo request gets a reply but a request of `mtu` bytes does not, and 0
        otherwise. An inconclusive test also returns 0: either the host does not reply to the small
        request, or this process may not open a raw socket.
    """
    version = own.version
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    protocol = socket.IPPROTO_ICMP if version == 4 else socket.IPPROTO_ICMPV6
    with suppress(PermissionError), socket.socket(family, socket.SOCK_RAW, protocol) as sock:
        bind_to_vrf(sock, vrf)
        bind_local(sock, own, 0)
        sock.setsockopt(*MTU_DISCOVER[version], PMTUDISC_PROBE)
        if _ping(sock, other, version, SMALL_PROBE_BYTES) and not any(
            _ping(sock, other, version, mtu) for _ in range(2)
        ):
            return mtu
    return 0


def _ping(sock: socket.socket, other: str, version: int, size: int) -> bool:
    token = os.urandom(16)
    data = token.ljust(size - IP_HEADER[version] - ICMP_HEADER.size, b"\0")
    header = ICMP_HEADER.pack(REQUEST[version], 0, 0, 0, 0)
    whole = header + data + bytes(len(data) % 2)
    # The kernel computes the checksum of ICMPv6.
    checksum = ~folded_sum(whole) & 0xFFFF if version == 4 else 0
    try:
        sock.sendto(ICMP_HEADER.pack(REQUEST[version], 0, checksum, 0, 0) + data, (other, 0))
    except OSError:
        return False
    deadline = time.monotonic() + REPLY_TIMEOUT_S
    while (remaining_s := deadline - time.monotonic()) > 0:
        sock.settimeout(remaining_s)
        with suppress(TimeoutError):
            packet = sock.recv(65535)
            start = IP_HEADER[4] if version == 4 else 0  # An IPv6 raw socket omits the IP header.
            if packet[start] == REPLY[version] and token in packet:
                return True
    return False
