# SPDX-License-Identifier: BSD-2-Clause
"""Joins an interface to a multicast group by adding the group as an `autojoin` address."""

from __future__ import annotations

import errno
import re
import socket
import struct
import sys
from pathlib import Path

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.interfaces import AddressRow, address_rows
from pyxdp_gossip.linux.netlink.messages import (
    ADDRESS,
    IFA_ADDRESS,
    IFA_CACHEINFO,
    IFA_F_MCAUTOJOIN,
    IFA_F_NODAD,
    IFA_FLAGS,
    IFA_LOCAL,
    build_request,
    u32,
)
from pyxdp_gossip.linux.netlink.route_messages import family_of
from pyxdp_gossip.linux.netlink.socket import (
    NETLINK_ROUTE,
    NLM_F_ACK,
    NLM_F_CREATE,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    NetlinkError,
    NetlinkSocket,
    host_error,
)

RTM_NEWADDR, RTM_DELADDR = 20, 21
# The error text for ENOBUFS when joining a group. By default the kernel allows only 20 group
# memberships, and the memberships of deleted interfaces still count.
TOO_MANY_GROUPS = "too many multicast groups are joined; raise sysctl net.ipv4.igmp_max_memberships"
# A struct ifa_cacheinfo with the shortest preferred and valid lifetime, which is one second.
SHORTEST_LIFETIME = struct.pack("=4I", 1, 1, 0, 0)


def _rows_of(index: int, address: Address) -> list[AddressRow]:
    """Returns a list with the kernel's entry for an interface's address, or an empty list."""
    return [row for row in address_rows(family_of(address), index) if row.address == address]


def join_group_address(interface_index: int, group: Address) -> None:
    """Joins an interface to a multicast group, like `ip addr add GROUP dev IF autojoin`.

    Joining is idempotent. The kernel holds the membership, which therefore outlives this process.
    An IPv4 address expires after a second, and leaves only the membership (`flood_group.py`).

    Raises:
        ValueError: `group` is not a multicast address.
        HostError: CAP_NET_ADMIN is missing, the interface does not exist, or it already has the
            address without `autojoin`.
    """
    if not group.is_multicast:
        raise ValueError(f"{group} is not a multicast address")
    what = f"join group {group} on interface {interface_index}"
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        try:
            _add_group(netlink, interface_index, group)
            return
        except NetlinkError as error:
            if error.errno == errno.ENOBUFS:
                raise HostError(f"cannot {what}: {TOO_MANY_GROUPS}") from error
            if error.errno != errno.EEXIST:
                raise host_error(error, what) from error
    for row in _rows_of(interface_index, group):
        if row.flags & IFA_F_MCAUTOJOIN:
            return
        raise HostError(
            f"cannot {what}: the interface already has this address, but without the "
            "`autojoin` flag; remove the address from the interface"
        )


def group_members(interface_index: int, group: Address) -> int:
    """Counts the sockets that have joined a group on an interface, including the kernel's own.

    The formats are those of igmp_mc_seq_show() and igmp6_mc_seq_show().
    """
    if group.version == 4:
        name, number_in_file = "igmp", int.from_bytes(group.packed, sys.byteorder)
        pattern = rf"^{interface_index}\t.*\n(?:\t.*\n)*?\t+{number_in_file:08X} +(\d+)"
    else:
        name, pattern = "igmp6", rf"^{interface_index} +\S+ +{group.packed.hex()} +(\d+)"
    try:
        groups = Path("/proc/thread-self/net", name).read_text("latin-1")
    except FileNotFoundError:  # IPv6 may be disabled.
        return 0
    found = re.search(pattern, groups, re.MULTILINE)
    return int(found[1]) if found else 0


def can_add_group_address(interface_index: int, group: Address) -> bool:
    """Returns whether an interface keeps its routes if it gains and loses the group's address.

    Linux deletes them together with the interface's last IPv4 address (fib_inetaddr_event()).
    """
    rows = address_rows(socket.AF_INET, interface_index)
    return group.version == 6 or any(row.address != group for row in rows)


def leave_group_address(interface_index: int, group: Address) -> bool:
    """Undoes `join_group_address`, and returns whether the interface has lost a membership.

    The kernel leaves a group only when its address is deleted, so an expired IPv4 address is first
    added again. If that would cost the interface its routes, the membership stays.

    Raises:
        HostError: CAP_NET_ADMIN is missing, or the kernel rejected the request.
    """
    index = interface_index
    members = group_members(index, group)
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        try:
            if members and group.version == 4 and can_add_group_address(index, group):
                _clear_group(netlink, index, group)
            else:
                netlink.request(_group_message(index, group, RTM_DELADDR))
        except NetlinkError as error:
            # With `ipv6.disable=1`, the error for an IPv6 group is EOPNOTSUPP.
            if error.errno not in (errno.EADDRNOTAVAIL, errno.ENODEV, errno.EOPNOTSUPP):
                raise host_error(error, f"leave group {group} on interface {index}") from error
    return group_members(index, group) < members


def _clear_group(netlink: NetlinkSocket, index: int, group: Address) -> None:
    """Ends the kernel's IPv4 membership, whether or not the interface has the group's address."""
    netlink.request(_group_message(index, group, RTM_NEWADDR, address_flags=0))
    netlink.request(_group_message(index, group, RTM_DELADDR))


def _add_group(netlink: NetlinkSocket, index: int, group: Address) -> None:
    """Adds the group address, after clearing a stale membership if necessary.

    The kernel keeps the membership of a deleted device, which blocks a new device with the same
    index (EADDRINUSE). It also keeps an IPv6 membership when a link that is set down loses the
    address. That one still works. No IPv6 membership can be cleared without its address, because
    ipv6_add_addr() refuses a group without `autojoin`.
    """
    try:
        netlink.request(_group_message(index, group, RTM_NEWADDR))
    except NetlinkError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        if group.version == 4:
            _clear_group(netlink, index, group)
            netlink.request(_group_message(index, group, RTM_NEWADDR))


def _group_message(
    index: int, group: Address, kind: int, address_flags: int = IFA_F_MCAUTOJOIN
) -> bytes:
    fixed = ADDRESS.pack(family_of(group), group.max_prefixlen, 0, 0, index)
    if group.version == 6:
        address_flags |= IFA_F_NODAD  # Duplicate address detection does not apply to a group.
    values = {IFA_LOCAL: group.packed, IFA_ADDRESS: group.packed}
    flags = NLM_F_ACK
    if kind == RTM_NEWADDR:
        values[IFA_FLAGS] = u32(address_flags)
        if group.version == 4:
            values[IFA_CACHEINFO] = SHORTEST_LIFETIME
        # Without `autojoin`, an existing address is renewed, so that it lasts until its deletion.
        flags |= NLM_F_CREATE | (NLM_F_EXCL if address_flags else NLM_F_REPLACE)
    return build_request(kind, flags, fixed, values)
