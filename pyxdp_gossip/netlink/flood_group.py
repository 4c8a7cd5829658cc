# SPDX-License-Identifier: BSD-2-Clause
"""Keeps an interface in the flood group, without changing the host's source addresses or routes.

The membership must outlive the agent, so the interface gets the group as an address with the flag
`autojoin`. For IPv4, that address must come after the host's own:

* Linux uses an interface's first address as the source if none covers the gateway
  (inet_select_addr()), and as the target of a REDIRECT rule (nf_nat_redirect_ipv4()). The scope
  `host` would not help, because such an address is sorted to the front.
* Linux deletes an interface's routes together with its last address (fib_inetaddr_event()).

So a socket holds the IPv4 membership too. On an unnumbered interface, only the socket does.
"""

from __future__ import annotations

import socket
import struct

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.netlink.interfaces import (
    has_joined,
    join_group_address,
    leave_group_address,
    primary_addresses,
)
from pyxdp_gossip.session import Address


class FloodGroup:
    """One interface's membership. Its methods raise HostError if the kernel refuses a request."""

    def __init__(self, index: int, group: Address) -> None:
        self._index = index
        self._group = group
        self._socket: socket.socket | None = None

    def join(self) -> None:
        """Joins the group. Call it again whenever the interface's addresses have changed.

        A network manager removes every address that it did not configure, as in `netplan apply`.
        It also adds its own addresses again when the carrier returns.
        """
        index, group = self._index, self._group
        if group.version == 4:
            self._socket = self._socket or _joined_socket(index, group)
            addresses = primary_addresses(index)
            own = [one for one in addresses if not one.is_multicast]
            if not own:
                return
            if group in addresses[: addresses.index(own[-1])] and has_joined(index, group):
                leave_group_address(index, group)
        if not has_joined(index, group):
            join_group_address(index, group)

    def leave(self) -> None:
        """Leaves the group, even if an earlier agent joined it."""
        self.close()
        leave_group_address(self._index, self._group)

    def close(self) -> None:
        """Closes the socket. The address stays."""
        if self._socket:
            self._socket.close()
        self._socket = None


def _joined_socket(index: int, group: Address) -> socket.socket:
    """Returns a member of the group that has no port, and therefore receives nothing."""
    opened = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    try:
        request = struct.pack("=4s4si", group.packed, bytes(4), index)
        opened.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
    except OSError as error:
        opened.close()
        what = f"join group {group} on interface {index}"
        raise HostError(f"cannot {what}: {error.strerror}") from error
    return opened
