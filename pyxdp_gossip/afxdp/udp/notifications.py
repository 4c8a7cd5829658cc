# SPDX-License-Identifier: BSD-2-Clause
"""Subscribes to the kernel's notifications that end leases. `UdpLeases` reads them."""

from __future__ import annotations

import socket
from typing import Final

from pyxdp_gossip.linux.netlink.monitor import GROUPS, RTM_DELNEIGH, RTM_NEWNEIGH
from pyxdp_gossip.linux.netlink.socket import (
    NETLINK_GET_STRICT_CHK,
    NETLINK_ROUTE,
    SOL_NETLINK,
    NetlinkSocket,
    attach_filter,
    host_error,
)

# The buffer holds about 600 notifications. An overflow costs each flow one datagram on the stack.
RECEIVE_BUFFER: Final = 256 << 10
RTM_NEWLINK, RTM_DELLINK, RTM_NEWADDR, RTM_DELADDR = 16, 17, 20, 21
NETLINK_NETFILTER: Final = 12
CONNTRACK_DESTROY: Final = 1 << 2  # The bit of NFNLGRP_CONNTRACK_DESTROY.
# These are opcodes of classic BPF, whose loads are big-endian.
LOAD_WORD, LOAD_HALF, JUMP_IF_EQUAL, RETURN = 0x20, 0x28, 0x15, 0x06
ACCEPT, DROP = (RETURN, 0, 0, 0xFFFF), (RETURN, 0, 0, 0)
TYPE_AT, SENDER_AT = 4, 12  # These are the offsets of nlmsg_type and nlmsg_pid.
IFINDEX_AT: Final = 20  # Links, addresses and neighbours have their interface at the same offset.


def subscribe_to_changes(ifindex: int) -> NetlinkSocket:
    """Returns a socket for routes, rules and nexthops, and for the changes of one interface."""
    own = RTM_NEWLINK, RTM_DELLINK, RTM_DELADDR, RTM_NEWNEIGH, RTM_DELNEIGH
    program = [
        (LOAD_HALF, 0, 0, TYPE_AT),
        (JUMP_IF_EQUAL, 0, 1, socket.htons(RTM_NEWADDR)), DROP,
        *((JUMP_IF_EQUAL, len(own) - at, 0, socket.htons(kind)) for at, kind in enumerate(own)),
        ACCEPT,
        (LOAD_WORD, 0, 0, IFINDEX_AT), (JUMP_IF_EQUAL, 0, 1, socket.htonl(ifindex)), ACCEPT, DROP,
    ]  # fmt: skip
    return _subscribe(NETLINK_ROUTE, GROUPS, program)


def subscribe_to_deletions() -> NetlinkSocket:
    """Returns a socket for the conntrack entries that a program deletes, but not for expired ones.

    Raises:
        HostError: the kernel has no nfnetlink, or CAP_NET_ADMIN is missing.
    """
    program = [(LOAD_WORD, 0, 0, SENDER_AT), (JUMP_IF_EQUAL, 0, 1, 0), DROP, ACCEPT]
    return _subscribe(NETLINK_NETFILTER, CONNTRACK_DESTROY, program)


def open_for_dumps() -> NetlinkSocket:
    """Returns the socket by which `UdpLeases` reads the routes again after a change."""
    opened = NetlinkSocket(NETLINK_ROUTE)
    opened.socket.setsockopt(SOL_NETLINK, NETLINK_GET_STRICT_CHK, 1)
    return opened


def _subscribe(
    protocol: int, groups: int, program: list[tuple[int, int, int, int]]
) -> NetlinkSocket:
    opened = NetlinkSocket(protocol, groups, RECEIVE_BUFFER)
    try:
        attach_filter(opened.socket, program)
    except OSError as error:
        opened.close()
        raise host_error(error, "filter a netlink socket") from error
    return opened
