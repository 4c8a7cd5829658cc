# SPDX-License-Identifier: BSD-2-Clause
"""Adds and removes this program's routes in a kernel routing table that a routing daemon reads.

The routes are blackhole routes, so the kernel does not remove them when an interface goes down.
They never drop a packet: their destinations are local addresses, and the kernel consults its table
of local addresses first.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import collapse_addresses, ip_address, ip_network
from typing import Any, Final, NamedTuple

from pyxdp_gossip.addresses import Address, Prefix
from pyxdp_gossip.linux.netlink.interfaces import RT_SCOPE_UNIVERSE
from pyxdp_gossip.linux.netlink.messages import (
    ROUTE,
    RTA_DST,
    RTA_OIF,
    RTA_PREFSRC,
    RTA_PRIORITY,
    RTA_TABLE,
    build_request,
    number,
    read,
    u32,
)
from pyxdp_gossip.linux.netlink.route_messages import family_of, table_request
from pyxdp_gossip.linux.netlink.routes import (
    FIRST_ROUTES,
    NEIGHBOUR_PROTOCOL,
    RTN_LOCAL,
    RTN_UNICAST,
)
from pyxdp_gossip.linux.netlink.socket import (
    NETLINK_ROUTE,
    NLM_F_ACK,
    NLM_F_CREATE,
    NLM_F_DUMP,
    NLM_F_EXCL,
    InterruptedDumpError,
    NetlinkError,
    NetlinkSocket,
    host_error,
    query_all,
    query_family,
)

ROUTE_PROTOCOL: Final = NEIGHBOUR_PROTOCOL
"""Marks this program's routes ("proto 88" in `ip route`). Other routes are never changed."""
RTM_NEWROUTE, RTM_DELROUTE, RTM_GETRULE = 24, 25, 34
RTN_BROADCAST, RTN_BLACKHOLE = 3, 6
RTPROT_KERNEL: Final = 2
RTM_F_CLONED: Final = 0x200  # Marks a cached exception, such as a path MTU.
# The placeholder for the 8-bit table field of struct rtmsg. The real table id is sent in RTA_TABLE,
# which can hold any id.
RT_TABLE_UNSPEC: Final = 0
RT_TABLE_DEFAULT, RT_TABLE_MAIN, RT_TABLE_LOCAL = 253, 254, 255
LOOPBACK_IFINDEX: Final = 1
ALL_ADDRESSES: Final[dict[int, Prefix]] = {
    socket.AF_INET: ip_network("0.0.0.0/0"),
    socket.AF_INET6: ip_network("::/0"),
}
NO_SUCH_TABLE: Final = (errno.ENOENT, errno.EINVAL)
NO_SUCH_ROUTE: Final = (errno.ESRCH, errno.ENOENT)


@dataclass(frozen=True, slots=True)
class TableRoute:
    """A route in the table.

    This program's routes are host routes. Another program's route may have any prefix length.

    Attributes:
        metric: The route's metric, which the routing daemon reads. The lowest metric wins.
        protocol: The id of the program that added the route. See rt_protos(5).
    """

    address: Address
    metric: int
    protocol: int = ROUTE_PROTOCOL


def routes_of(table: int, *, marked: bool = True) -> list[TableRoute]:
    """Returns the IPv4 and IPv6 routes in a table.

    Args:
        marked: True selects this program's routes, and False selects all other routes.

    Raises:
        HostError: The kernel rejected the query.
    """
    found = map(_read, _dump(table))
    return [route for route in found if (route.protocol == ROUTE_PROTOCOL) == marked]


class LocalRoute(NamedTuple):
    """Destinations that this host accepts, and the index of the interface that has them."""

    prefix: Prefix
    ifindex: int
    is_broadcast: bool


def local_routes() -> list[LocalRoute]:
    """Returns this host's own and broadcast addresses, and its local routes (AnyIP).

    Raises:
        HostError: The kernel rejected the query.
    """
    found = []
    for message in _dump(RT_TABLE_LOCAL):
        (_, length, _, _, _, _, _, kind, _), values = read(message, ROUTE)
        if kind in (RTN_LOCAL, RTN_BROADCAST) and length:
            prefix, index = ip_network((values[RTA_DST], length)), number(values.get(RTA_OIF))
            found.append(LocalRoute(prefix, index, kind == RTN_BROADCAST))
    return found


def loopback_prefixes() -> list[Prefix]:
    """Returns the addresses on `lo` and its local routes (AnyIP), without 127.0.0.0/8 and ::1.

    Raises:
        HostError: The kernel rejected the query.
    """
    on_loopback = (route for route in local_routes() if route.ifindex == LOOPBACK_IFINDEX)
    found: set[Any] = {route.prefix for route in on_loopback if not route.is_broadcast}
    wanted = [route for route in found if not (route.is_loopback or route.is_link_local)]
    by_version = ([prefix for prefix in wanted if prefix.version == version] for version in (4, 6))
    return [prefix for some in by_version for prefix in collapse_addresses(some)]


def route_sources() -> set[Address]:
    """Returns the `src` of each route in the main table by which this host reaches other hosts.

    Other tables do not count, because source routing gives a VIP its own. Nor do the kernel's own
    routes, which name each address, also a VIP. The dump is streamed: it may be a full BGP table.

    Raises:
        HostError: The kernel rejected the query.
    """
    sources = set()
    try:
        # An interrupted dump is complete except for routes that changed meanwhile.
        with NetlinkSocket(NETLINK_ROUTE) as netlink, suppress(InterruptedDumpError):
            for _, message in netlink.dump(table_request(socket.AF_UNSPEC, RT_TABLE_UNSPEC)):
                (family, _, _, _, table, protocol, _, kind, flags), values = read(message, ROUTE)
                is_added = protocol != RTPROT_KERNEL and not flags & RTM_F_CLONED
                is_added &= table == RT_TABLE_MAIN
                leaves = kind == RTN_UNICAST and number(values.get(RTA_OIF)) != LOOPBACK_IFINDEX
                if family in ALL_ADDRESSES and is_added and leaves and RTA_PREFSRC in values:
                    sources.add(values[RTA_PREFSRC])
    except NetlinkError as error:
        raise host_error(error, "read the routing tables") from error
    return set(map(ip_address, sources))


def diverted_prefixes() -> list[Prefix]:
    """Returns the prefixes that a policy rule may deliver locally, as TPROXY needs it.

    Raises:
        HostError: The kernel rejected the query.
    """
    try:
        rules = query_all(build_request(RTM_GETRULE, NLM_F_DUMP, bytes(ROUTE.size)))
    except NetlinkError as error:
        if error.errno == errno.EOPNOTSUPP:  # The kernel has no policy routing.
            return []
        raise host_error(error, "read the routing rules") from error
    # struct fib_rule_hdr has the size of struct rtmsg, and FRA_TABLE equals RTA_TABLE.
    tables = {number(read(rule, ROUTE)[1].get(RTA_TABLE)) for rule in rules}
    return [
        prefix
        for table in tables - {RT_TABLE_UNSPEC, RT_TABLE_DEFAULT, RT_TABLE_MAIN, RT_TABLE_LOCAL}
        for family in ALL_ADDRESSES
        for prefix in _maybe_local(table, family)
    ]


def _maybe_local(table: int, family: int) -> Iterator[Prefix]:
    """Yields a table's local routes, or all addresses if the table is too large to read.

    A dump that is filtered by type would not help, because the kernel still visits every route
    (fib_table_dump()). For a full BGP table, that stops the agent for 0.3 s.
    """
    messages = _dump_family(table, family, FIRST_ROUTES)
    if len(messages) == FIRST_ROUTES:
        yield ALL_ADDRESSES[family]
        return
    for message in messages:
        (_, length, _, _, _, _, _, kind, _), _ = read(message, ROUTE)
        if kind == RTN_LOCAL:
            yield ip_network((_read(message).address, length))


def _dump(table: int) -> list[memoryview]:
    return [message for family in ALL_ADDRESSES for message in _dump_family(table, family)]


def _dump_family(table: int, family: int, limit: int | None = None) -> list[memoryview]:
    try:
        return query_family(table_request(family, table), limit)
    except NetlinkError as error:
        if error.errno in NO_SUCH_TABLE:
            return []
        raise host_error(error, f"read the routing table {table}") from error


def _read(message: memoryview) -> TableRoute:
    (family, _length, _, _, _, protocol, *_), values = read(message, ROUTE)
    default = bytes(4 if family == socket.AF_INET else 16)
    metric = number(values.get(RTA_PRIORITY))
    return TableRoute(ip_address(values.get(RTA_DST, default)), metric, protocol)


def add_route(table: int, route: TableRoute) -> bool:
    """Adds a route that is marked with ROUTE_PROTOCOL, without replacing any existing route.

    Returns:
        False if a route with this address and metric already exists, otherwise True.

    Raises:
        HostError: CAP_NET_ADMIN is missing, or the kernel rejected the request.
    """
    try:
        _request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_EXCL, table, route)
    except NetlinkError as error:
        if error.errno != errno.EEXIST:
            raise host_error(error, f"add a route to routing table {table}") from error
        return False
    return True


def remove_route(table: int, route: TableRoute) -> None:
    """Removes a route that is marked with ROUTE_PROTOCOL, if it exists.

    Raises:
        HostError: CAP_NET_ADMIN is missing, or the kernel rejected the request.
    """
    try:
        _request(RTM_DELROUTE, 0, table, route)
    except NetlinkError as error:
        if error.errno not in NO_SUCH_ROUTE:
            raise host_error(error, f"remove a route from routing table {table}") from error


def _request(kind: int, flags: int, table: int, route: TableRoute) -> None:
    address = route.address
    family, length = family_of(address), address.max_prefixlen
    fixed = ROUTE.pack(
        family, length, 0, 0, RT_TABLE_UNSPEC, ROUTE_PROTOCOL, RT_SCOPE_UNIVERSE, RTN_BLACKHOLE, 0
    )
    values = {RTA_DST: address.packed, RTA_PRIORITY: u32(route.metric), RTA_TABLE: u32(table)}
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        netlink.request(build_request(kind, flags | NLM_F_ACK, fixed, values))
