# SPDX-License-Identifier: BSD-2-Clause
"""Keeps an interface in the flood group, without changing the host's source addresses or routes.

The membership must outlive the agent. The kernel holds one for an address with the flag `autojoin`,
but such an IPv4 address must not stay. It becomes the interface's first one when the host's own is
removed and added again. Linux uses the first address as the source if none covers the gateway
(inet_select_addr()), also for MASQUERADE, and as the target of a REDIRECT rule
(nf_nat_redirect_ipv4()). A narrower scope would not help, because that is sorted to the front.

So the IPv4 address expires after a second. Linux leaves the group when a request deletes the
address (inet_rtm_deladdr()), but not when it expires (check_lifetime()). That is not documented, so
`join` counts the members instead of assuming it. On a kernel that did leave, the agent would join
again each time, and the membership would end with the agent.

An IPv6 address stays, because nothing could end the membership without it. Linux never uses it as a
source, and sorts it behind the addresses of a wider scope.

A socket holds the membership too, so that switches see no gap while the kernel's is replaced. On an
interface without an IPv4 address, only the socket holds an IPv4 group.

If that interface had an address earlier, it stays in the group even after `detach`, as it does in
an IPv6 group after the link was set down.

One race remains. If the host's address is removed and added again just after the first join, the
group's address is the first one until it expires, a few seconds after the join at most. New
connections fail meanwhile if they use a REDIRECT rule, or if the host's address is a /32.
"""

from __future__ import annotations

import socket
import struct

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.group_address import (
    can_add_group_address,
    group_members,
    join_group_address,
    leave_group_address,
)


class FloodGroup:
    """One interface's membership. Its methods raise HostError if the kernel refuses a request."""

    def __init__(self, index: int, group: Address) -> None:
        self._index = index
        self._group = group
        self._socket: socket.socket | None = None

    def join(self) -> None:
        """Joins the group. Call it again whenever the interface's addresses have changed.

        The interface may have got its first address. Or a network manager may have deleted the
        group's address before it expired, because it removes all that it did not configure.
        """
        index, group = self._index, self._group
        self._socket = self._socket or _joined_socket(index, group)
        if not can_add_group_address(index, group):
            return
        if group_members(index, group) <= 1:  # The socket is one member.
            join_group_address(index, group)

    def leave(self) -> None:
        """Leaves the group, even if an earlier agent joined it."""
        self.close()
        leave_group_address(self._index, self._group)

    def close(self) -> None:
        """Closes the socket. The kernel's membership stays."""
        if self._socket:
            self._socket.close()
        self._socket = None


def _joined_socket(index: int, group: Address) -> socket.socket:
    """Returns a member of the group that has no port, and therefore receives nothing."""
    if group.version == 4:
        family, option = socket.AF_INET, (socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP)
        request = struct.pack("=4s4si", group.packed, bytes(4), index)
    else:
        family, option = socket.AF_INET6, (socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP)
        request = struct.pack("=16si", group.packed, index)
    opened = socket.socket(family, socket.SOCK_DGRAM)
    try:
        opened.setsockopt(*option, request)
    except OSError as error:
        opened.close()
        what = f"join group {group} on interface {index}"
        raise HostError(f"cannot {what}: {error.strerror}") from error
    return opened
