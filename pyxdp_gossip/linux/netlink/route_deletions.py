# SPDX-License-Identifier: BSD-2-Clause
"""Subscribes to the deletions of this program's routes."""

from __future__ import annotations

import socket
from typing import Final

from pyxdp_gossip.linux.netlink.socket import (
    HEADER,
    NETLINK_ROUTE,
    NetlinkSocket,
    attach_filter,
    host_error,
)
from pyxdp_gossip.linux.netlink.table_routes import ROUTE_PROTOCOL, RTM_DELROUTE

GROUPS: Final = 0x40 | 0x400  # RTMGRP_IPV4_ROUTE, RTMGRP_IPV6_ROUTE
TYPE_OFFSET, PROTOCOL_OFFSET = 4, HEADER.size + 5  # nlmsg_type, rtm_protocol
LOAD_HALF, LOAD_BYTE, JUMP_IF_EQUAL, RETURN = 0x28, 0x30, 0x15, 0x06  # linux/bpf_common.h
# A routing daemon may change a million routes, so the kernel drops the other notifications.
FILTER: Final = (
    (LOAD_HALF, 0, 0, TYPE_OFFSET),
    (JUMP_IF_EQUAL, 0, 3, socket.htons(RTM_DELROUTE)),
    (LOAD_BYTE, 0, 0, PROTOCOL_OFFSET),
    (JUMP_IF_EQUAL, 0, 1, ROUTE_PROTOCOL),
    (RETURN, 0, 0, 0xFFFFFFFF),
    (RETURN, 0, 0, 0),
)


def route_deletions() -> NetlinkSocket:
    """Returns a non-blocking socket that becomes readable when a marked route is deleted.

    Raises:
        HostError: The kernel rejected the subscription.
    """
    netlink = NetlinkSocket(NETLINK_ROUTE, GROUPS)
    try:
        attach_filter(netlink.socket, FILTER)
    except OSError as error:
        netlink.close()
        raise host_error(error, "filter the route notifications") from error
    netlink.socket.setblocking(False)
    return netlink
