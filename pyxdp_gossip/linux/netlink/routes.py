# SPDX-License-Identifier: BSD-2-Clause
"""Resolves next hops from the kernel's route and neighbour tables, and keeps neighbours resolved.

Every function operates on the calling thread's network namespace. `source` is the packets' source
address, by which cloud hosts route (`ip rule add from`). `vrf` is the index of the VRF device whose
routes apply, or 0 outside a VRF. `uplinks` has the indexes of the interfaces to prefer among the
next hops of a multipath route.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from operator import attrgetter

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import suppress_absence
from pyxdp_gossip.linux.netlink.interfaces import (
    MAC_BYTES,
    Link,
    find_link,
    is_tunnel,
    link_indexes,
    mac_and_mtu,
)
from pyxdp_gossip.linux.netlink.messages import (
    NDA_DST,
    NDA_FLAGS_EXT,
    NDA_PROTOCOL,
    NEIGHBOUR,
    NTF_EXT_LEARNED,
    NTF_USE,
    NUD_NOARP,
    NUD_PERMANENT,
    build_request,
    read,
    u32,
)
from pyxdp_gossip.linux.netlink.route_messages import (
    RTM_GETNEIGH,
    NeighbourReply,
    RouteReply,
    family_of,
    neighbour_request,
    parse_neighbour,
    parse_route,
    route_request,
    table_request,
)
from pyxdp_gossip.linux.netlink.socket import (
    NETLINK_GET_STRICT_CHK,
    NETLINK_ROUTE,
    NLM_F_ACK,
    NLM_F_CREATE,
    NLM_F_DUMP,
    NLM_F_EXCL,
    SOL_NETLINK,
    InterruptedDumpError,
    NetlinkError,
    NetlinkSocket,
    host_error,
    query_all,
)

RTM_NEWNEIGH = 28
RTN_UNICAST, RTN_LOCAL = 1, 2
NTF_EXT_MANAGED = 1
RTM_F_LOOKUP_TABLE = 0x1000  # Without this flag, an IPv4 reply always names the main table.
RTM_F_FIB_MATCH = 0x2000  # Requests the matching table entry instead of the resolved route.
# Routes with prefixes up to this length serve as default routes: 0.0.0.0/1 and 2000::/3 are usual.
DEFAULT_PREFIX_MAX = 3
FIRST_ROUTES = 256  # No more entries of a table are read, because it may be a full BGP table.
RANK = attrgetter("kind", "table", "prefix_len", "metric")

# This program sets the "managed" flag on neighbour entries, and marks those entries with this
# protocol number (`ip neigh` shows "proto 88"). Only marked entries are ever released, so the
# operator's own managed entries are safe. rt_protos has no name for 88.
NEIGHBOUR_PROTOCOL = 88

# The number of attempts to create a neighbour entry. An attempt fails if the entry appears between
# the lookup and the NLM_F_EXCL request, and the next attempt's lookup then finds the entry. More
# attempts would only be needed if the entry kept appearing and disappearing.
NEIGHBOUR_ATTEMPTS = 3

# The kernel returns these errors if a destination cannot be reached by unicast: there is no route,
# the route's type is unreachable, blackhole or prohibit, the interface is down or deleted, or the
# kernel lacks the address family, as with `ipv6.disable=1` (rtnetlink_rcv_msg()).
NO_ROUTE = frozenset(
    (
        errno.ENETUNREACH,
        errno.EHOSTUNREACH,
        errno.EINVAL,
        errno.EACCES,
        errno.ENETDOWN,
        errno.ENODEV,
        errno.EOPNOTSUPP,
    )
)


@dataclass(frozen=True, slots=True)
class Neighbour:
    """A neighbour table entry that `keep_neighbour` requested."""

    interface_index: int
    address: Address


@dataclass(frozen=True, slots=True)
class NextHop:
    """The current next hop towards a destination.

    Attributes:
        source_mac: The 6-byte MAC address of the output interface.
        destination_mac: The 6-byte MAC address of the gateway, or of the destination itself.
        mtu: The largest outer IP packet in bytes: the route or path MTU, capped at the link MTU.
        gateway: The gateway, or None if the destination is in the same broadcast domain. It may be
            an IPv6 address for an IPv4 destination (RFC 5549).
    """

    interface_index: int
    source_mac: bytes
    destination_mac: bytes
    mtu: int
    gateway: Address | None


def _query_route(
    netlink: NetlinkSocket,
    destination: Address,
    vrf: int,
    flags: int = 0,
    source: Address | None = None,
) -> RouteReply | None:
    """Looks up a route like `ip route get`. Returns None if the destination is unreachable."""
    try:
        return parse_route(netlink.reply(route_request(destination, vrf, flags, source)))
    except NetlinkError as error:
        if error.errno in NO_ROUTE:
            return None
        raise host_error(error, f"look up the route to {destination}") from error


def _route(
    netlink: NetlinkSocket,
    destination: Address,
    source: Address,
    vrf: int,
    uplinks: Sequence[int] = (),
) -> RouteReply | None:
    """Returns the unicast route, or None if the destination is local or unreachable.

    A network manager may briefly remove the source address from its interface, and a lookup with
    that source then fails. This host's packets still reach the destination, so the lookup is
    repeated without a source address.
    """
    reply = _query_route(netlink, destination, vrf, source=source)
    reply = reply or _query_route(netlink, destination, vrf)
    if reply is None or reply.kind != RTN_UNICAST:
        return None
    if reply.index in uplinks:
        return reply
    equal = (_equal_cost_route(netlink, destination, source, vrf, index) for index in uplinks)
    return next(filter(None, equal), reply)


def _equal_cost_route(
    netlink: NetlinkSocket, destination: Address, source: Address, vrf: int, index: int
) -> RouteReply | None:
    """Returns the best route's next hop on an interface, or None if it has none there.

    A plain lookup selects a next hop by a hash, whose seed changes with each boot.
    """
    best, match = (_match(netlink, destination, through, source) for through in (vrf, index))
    if best is None or match is None or RANK(best) != RANK(match):
        return None
    if destination.version == 4 and best != match:  # IPv4 uses only the first of equal routes.
        return None
    route = _query_route(netlink, destination, index, source=source)
    if route is None or route.index == index:
        return route
    # IPv6 applies the hash even if the lookup names an interface, at least up to Linux 6.18
    # (fib6_select_path() in net/ipv6/route.c). So the next hop is read from the route's entry.
    hop = next((hop for hop in best.hops if hop.index == index), None)
    return replace(best, index=index, gateway=hop.gateway) if hop else None


def local_addresses(addresses: Iterable[Address], vrf: int = 0) -> set[Address]:
    """Returns the given addresses that this host's kernel treats as local.

    Args:
        vrf: The index of the VRF device on which the packets arrive, or 0.

    Raises:
        HostError: The kernel rejected the query.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        replies = {address: _query_route(netlink, address, vrf) for address in addresses}
    return {address for address, reply in replies.items() if reply and reply.kind == RTN_LOCAL}


def host_routes(addresses: Iterable[Address], vrf: int = 0) -> dict[Address, int]:
    """Maps each given address that has a host route (/32 or /128) to the route's interface index.

    This host's own addresses are not included.

    Raises:
        HostError: The kernel rejected the query.
    """
    found = {}
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        for address in addresses:
            reply = _query_route(netlink, address, vrf, RTM_F_FIB_MATCH)
            if reply is None or reply.kind != RTN_UNICAST:
                continue
            if reply.prefix_len == address.max_prefixlen:
                found[address] = reply.index
    return found


def path_mtu(
    destination: Address, source: Address, vrf: int = 0, uplinks: Sequence[int] = ()
) -> int | None:
    """Returns the MTU towards `destination` in bytes, or None if there is no unicast route.

    The result is the route or path MTU, capped at the link MTU.

    Raises:
        HostError: The kernel rejected the query.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        route = _route(netlink, destination, source, vrf, uplinks)
        if route is None:
            return None
        try:
            _mac, mtu = mac_and_mtu(netlink, route.index)
        except NetlinkError:
            return None  # The interface was deleted between the two queries.
    return min(mtu, route.mtu or mtu)


def gateway_ifindex(destination: Address, source: Address, vrf: int = 0) -> int:
    """Returns the index of the interface towards the gateway, or 0 if the route has no gateway.

    Raises:
        HostError: The kernel rejected the query.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        route = _route(netlink, destination, source, vrf)
    return route.index if route and route.gateway else 0


def has_gateway(netlink: NetlinkSocket, destination: Address, vrf: int) -> bool:
    """Returns whether the route to an address has a gateway, by an open NETLINK_ROUTE socket."""
    route = _query_route(netlink, destination, vrf)
    return route is not None and route.gateway is not None


def _neighbour(netlink: NetlinkSocket, index: int, address: Address) -> NeighbourReply | None:
    """Looks up a neighbour entry. Returns None if there is none."""
    try:
        return parse_neighbour(netlink.reply(neighbour_request(index, address)))
    except NetlinkError as error:
        if error.errno in (errno.ENOENT, errno.ENODEV, errno.EINVAL):
            return None
        raise host_error(error, f"look up the neighbour {address}") from error


def resolve(
    destination: Address, source: Address, vrf: int = 0, uplinks: Sequence[int] = ()
) -> NextHop | None:
    """Looks up the next hop to `destination` in the kernel's route and neighbour tables.

    Returns:
        The next hop. The result is None if there is no unicast route, as for local and multicast
        addresses, or if the neighbour is not resolved yet. `keep_neighbour` starts the resolution,
        and `NetlinkMonitor` signals when to try again.

    Raises:
        HostError: The kernel rejected the query.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        route = _route(netlink, destination, source, vrf, uplinks)
        if route is None:
            return None
        neighbour = _neighbour(netlink, route.index, route.gateway or destination)
        destination_mac = neighbour.mac if neighbour else None
        if destination_mac is None or len(destination_mac) != MAC_BYTES:
            return None
        try:
            source_mac, mtu = mac_and_mtu(netlink, route.index)
        except NetlinkError:
            return None  # The interface was deleted between the two queries.
    if len(source_mac) != MAC_BYTES:
        return None
    return NextHop(
        interface_index=route.index,
        source_mac=source_mac,
        destination_mac=destination_mac,
        mtu=min(mtu, route.mtu or mtu),
        gateway=route.gateway,
    )


def keep_neighbour(
    destination: Address,
    source: Address,
    vrf: int = 0,
    uplinks: Sequence[int] = (),
    *,
    only_once: bool = False,
) -> Neighbour | None:
    """Makes the kernel resolve the neighbour towards `destination`, and keep it unless `only_once`.

    The function is idempotent, and cheap if there is nothing to do. Call it again for every
    destination after each change that `NetlinkMonitor` reports, for two reasons. The kernel removes
    managed entries on `ip neigh flush` and when the link goes down. Also, a new route may have a
    different gateway.

    An operator's entry (PERMANENT, NOARP, `extern_learn`, `extern_valid`, or already managed) is
    left unchanged, because the request would clear that state or flag (__neigh_update() in
    net/core/neighbour.c). An entry with another program's protocol is resolved on each call, but
    does not become managed, because marking it for release would overwrite that protocol.

    Returns:
        The entry to pass to `release_neighbour`, or None if there is no unicast route.

    Raises:
        HostError: CAP_NET_ADMIN is missing, or the kernel rejected the request.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        route = _route(netlink, destination, source, vrf, uplinks)
        if route is None:
            return None
        address = route.gateway or destination
        for _attempt in range(NEIGHBOUR_ATTEMPTS):
            entry = _neighbour(netlink, route.index, address)
            if entry is not None and (_is_operators(entry) or _is_managed(entry)):
                break
            flags = NLM_F_CREATE if entry is not None else NLM_F_CREATE | NLM_F_EXCL
            is_foreign = entry is not None and entry.protocol not in (0, NEIGHBOUR_PROTOCOL)
            extended = 0 if is_foreign or only_once else NTF_EXT_MANAGED
            try:
                _use_neighbour(netlink, route.index, address, flags, extended)
            except NetlinkError as error:
                if error.errno not in (errno.EEXIST, errno.ENODEV, errno.ENETDOWN):
                    raise host_error(
                        error, f"add a managed neighbour entry for {address}"
                    ) from error
            else:
                break
        return Neighbour(route.index, address)


def kept_neighbours(interface_index: int) -> list[Neighbour]:
    """Returns the entries that `keep_neighbour` made on an interface.

    The result includes the entries of an earlier process, such as an agent that was killed.
    """
    found = []
    all_entries = build_request(RTM_GETNEIGH, NLM_F_DUMP, NEIGHBOUR.pack(0, 0, 0, 0, 0))
    for message in query_all(all_entries):
        (_, index, _, _, _), values = read(message, NEIGHBOUR)
        entry = parse_neighbour(message)
        is_ours = entry.protocol == NEIGHBOUR_PROTOCOL and _is_managed(entry)
        if index == interface_index and is_ours:
            found.append(Neighbour(index, ip_address(values[NDA_DST])))
    return found


def release_neighbour(neighbour: Neighbour) -> None:
    """Undoes `keep_neighbour`. The entry stays in the table and ages normally.

    Only entries that are marked with NEIGHBOUR_PROTOCOL are changed. Several destinations may share
    a gateway, so release the gateway only when the last of those destinations is removed.

    Raises:
        HostError: CAP_NET_ADMIN is missing, or the kernel rejected the request.
    """
    index, address = neighbour.interface_index, neighbour.address
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        entry = _neighbour(netlink, index, address)
        if entry is None or _is_operators(entry) or not _is_managed(entry):
            return
        if entry.protocol != NEIGHBOUR_PROTOCOL:
            return
        try:
            _use_neighbour(netlink, index, address, 0, 0)
        except NetlinkError as error:
            if error.errno not in (errno.ENOENT, errno.ENODEV, errno.ENETDOWN):
                raise host_error(
                    error, f"remove the managed neighbour entry for {address}"
                ) from error


def _is_operators(entry: NeighbourReply) -> bool:
    fixed = entry.state & (NUD_PERMANENT | NUD_NOARP)
    return bool(fixed or entry.flags & NTF_EXT_LEARNED or entry.extended & ~NTF_EXT_MANAGED)


def _is_managed(entry: NeighbourReply) -> bool:
    return bool(entry.extended & NTF_EXT_MANAGED)


def _use_neighbour(
    netlink: NetlinkSocket, index: int, address: Address, flags: int, extended: int
) -> None:
    """Starts resolving a neighbour (NTF_USE), and sets or clears its managed flag.

    A kernel before 5.16 ignores NDA_FLAGS_EXT and only resolves the neighbour, so older kernels
    need no separate request. NTF_USE leaves the state, MAC and router flag of an existing entry
    unchanged. The kernel ignores a protocol of 0, so an entry's protocol cannot be cleared.
    """
    values = {
        NDA_DST: address.packed,
        NDA_FLAGS_EXT: u32(extended),
        NDA_PROTOCOL: bytes([NEIGHBOUR_PROTOCOL if extended else 0]),
    }
    fixed = NEIGHBOUR.pack(family_of(address), index, 0, NTF_USE, 0)
    netlink.request(build_request(RTM_NEWNEIGH, flags | NLM_F_ACK, fixed, values))


@dataclass(frozen=True, slots=True)
class DefaultRoute:
    """The default route that the kernel uses.

    Attributes:
        interfaces: The interfaces of all next hops, by falling weight and then by name, with
            tunnels last. That order survives a reboot, unlike the kernel's hash seed and the
            interfaces' indexes.
        source: The route's `src`, or None if it has none.
    """

    interfaces: tuple[str, ...] = ()
    source: Address | None = None


def default_interface(version: int) -> str | None:
    """Returns the name of the default route's first interface, or None if there is no such route.

    Raises:
        HostError: The kernel rejected the query.
    """
    return next(iter(default_route(version).interfaces), None)


def default_route(version: int, vrf: int = 0, links_max: int | None = None) -> DefaultRoute:
    """Returns the default route, which has no interfaces if there is none.

    The lookup is repeated for each interface of the host. The kernel then skips the next hops on
    other interfaces (fib_lookup_good_nhc() in net/ipv4/fib_trie.c, RT6_LOOKUP_F_IFACE in
    net/ipv6/route.c). That treats multipath routes and next-hop groups alike. IPv6 also balances
    between separate routes of equal metric, but IPv4 uses only the first of them.

    Args:
        links_max: The most interfaces to try, besides those that the matching route names.

    Raises:
        HostError: The kernel rejected the query.
    """
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        found = _find_default(netlink, version, vrf)
        if found is None:
            return DefaultRoute()
        address, best, selected = found
        indexes = {selected, *(hop.index for hop in best.hops), *link_indexes(links_max)} - {vrf}
        matches = {index: _match(netlink, address, index) for index in indexes}
        routes = {
            index: match for index, match in matches.items() if match and RANK(match) == RANK(best)
        }
        if version == 4 and len(equal := set(routes.values())) > 1:
            best = _first_in_table(netlink, equal, best)
            routes = {index: route for index, route in routes.items() if route == best}
    weights = {
        index: sum(hop.weight for hop in best.hops if hop.index == index) or 1 for index in routes
    }
    hops = sorted(_links(routes), key=lambda hop: (is_tunnel(hop), -weights[hop.index], hop.name))
    source = next(filter(None, (routes[hop.index].source for hop in hops)), None)
    return DefaultRoute(tuple(hop.name for hop in hops), source)


def _links(indexes: Iterable[int]) -> Iterator[Link]:
    """Yields the interfaces, except those that have just been deleted."""
    for index in indexes:
        with suppress_absence("read an interface's name"):
            if found := find_link(socket.if_indextoname(index)):
                yield found


def _first_in_table(netlink: NetlinkSocket, equal: set[RouteReply], best: RouteReply) -> RouteReply:
    """Returns the first of several IPv4 routes of equal metric. It leaves the socket unusable.

    The result of a lookup, `best`, alternates between routes to 0.0.0.0/0 while their gateways are
    stale (fib_select_default() in net/ipv4/fib_semantics.c). A dump begins with those routes.
    """
    netlink.socket.setsockopt(SOL_NETLINK, NETLINK_GET_STRICT_CHK, 1)
    entries = islice(netlink.dump(table_request(socket.AF_INET, best.table)), FIRST_ROUTES)
    try:
        return next((route for _, data in entries if (route := parse_route(data)) in equal), best)
    except (NetlinkError, InterruptedDumpError):  # The routes have just changed.
        return best


def _match(
    netlink: NetlinkSocket, address: Address, index: int, source: Address | None = None
) -> RouteReply | None:
    """Returns the table entry for an address, through an interface or VRF unless `index` is 0."""
    return _query_route(netlink, address, index, RTM_F_FIB_MATCH | RTM_F_LOOKUP_TABLE, source)


def _find_default(
    netlink: NetlinkSocket, version: int, vrf: int
) -> tuple[Address, RouteReply, int] | None:
    """Returns an address that takes the default route, that route, and one of its interfaces."""
    for address in _remote_addresses(version):
        match = _match(netlink, address, vrf)
        if match is None or match.prefix_len > DEFAULT_PREFIX_MAX:
            continue
        # Only the resolved route names one interface if the route has several next hops.
        route = _query_route(netlink, address, vrf)
        if route and route.kind == RTN_UNICAST:
            return address, match, route.index
    return None


def _remote_addresses(version: int) -> Iterator[Address]:
    """Yields addresses from all over the global unicast space, for route lookups only.

    Any one of them may have a more specific route, such as a bogon filter's null route. Unlike a
    dump, lookups follow the policy rules, and take no longer with a full BGP table.
    """
    if version == 4:
        return (IPv4Address(first << 24 | 0x201) for first in range(1, 224))
    return (IPv6Address(first << 116 | 1) for first in range(0x200, 0x400))
