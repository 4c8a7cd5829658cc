# SPDX-License-Identifier: BSD-2-Clause
"""Queries the progress of one of a service's TCP sockets with inet_diag."""

from __future__ import annotations

import errno
import socket
import struct
from typing import Final, NamedTuple

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.linux.netlink.messages import build_request, read
from pyxdp_gossip.linux.netlink.sock_diag import SOCK_DIAG_BY_FAMILY
from pyxdp_gossip.linux.netlink.socket import NETLINK_SOCK_DIAG, NetlinkError, host_error, query
from pyxdp_gossip.session import Service

INET_DIAG_INFO: Final = 2
TCP_LISTEN: Final = 10
NO_COOKIE: Final = b"\xff" * 8

# struct inet_diag_req_v2: the family, the protocol and the extensions, followed by the socket's
# ports, addresses and cookie.
REQUEST: Final = struct.Struct("=BBB5x2s2s16s16s4x8s")
REPLY: Final = struct.Struct("=xB70x")  # Reads the TCP state from struct inet_diag_msg.
# Reads the fields retransmits, bytes_acked and segs_in from struct tcp_info.
INFO: Final = struct.Struct("=2xB117xQ12xI")


class TcpInfo(NamedTuple):
    """Fields of struct tcp_info; `timeouts` counts the consecutive retransmission timeouts."""

    timeouts: int
    bytes_acked: int
    segments_in: int


def tcp_info(service: Service, client: Address, port: int) -> TcpInfo | None:
    """Queries the tcp_info of a session's socket. Returns None if there is no open socket.

    Raises:
        HostError: The kernel has no inet_diag, or rejected the request.
    """
    request = REQUEST.pack(
        socket.AF_INET if client.version == 4 else socket.AF_INET6,
        socket.IPPROTO_TCP,
        1 << INET_DIAG_INFO - 1,
        service.port.to_bytes(2, "big"),
        port.to_bytes(2, "big"),
        service.vip.packed,
        client.packed,
        NO_COOKIE,
    )
    try:
        reply = query(build_request(SOCK_DIAG_BY_FAMILY, 0, request), NETLINK_SOCK_DIAG)
    except NetlinkError as error:
        if error.errno == errno.ENOENT:
            return None
        raise host_error(error, "read a TCP socket (inet_diag)") from error
    (state,), values = read(reply, REPLY)
    # If the session has no socket, the kernel returns the listener. A TIME_WAIT socket has no
    # tcp_info.
    if state == TCP_LISTEN or INET_DIAG_INFO not in values:
        return None
    return TcpInfo(*INFO.unpack_from(values[INET_DIAG_INFO]))
