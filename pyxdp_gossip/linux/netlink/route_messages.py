# SPDX-License-Identifier: BSD-2-Clause
"""Builds the requests for route and neighbour lookups, and parses their replies."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from struct import Struct
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.linux.netlink.messages import (
    NDA_DST,
    NDA_FLAGS_EXT,
    NDA_LLADDR,
    NDA_PROTOCOL,
    NEIGHBOUR,
    ROUTE,
    RTA_DST,
    RTA_GATEWAY,
    RTA_METRICS,
    RTA_MULTIPATH,
    RTA_NH_ID,
    RTA_OIF,
    RTA_PREFSRC,
    RTA_PRIORITY,
    RTA_SRC,
    RTA_TABLE,
    RTA_VIA,
    build_request,
    nested,
    number,
    read,
    u32,
)
from pyxdp_gossip.linux.netlink.socket import NLM_F_DUMP

RTM_GETROUTE, RTM_GETNEIGH = 26, 30
RTAX_MTU: Final = 2
NEXT_HOP: Final = Struct("=HBBi")  # struct rtnexthop: length, flags, weight - 1, interface index.
RTNH_F_DEAD: Final = 1
VIA_FAMILY: Final = 2  # The size of the family field that precedes the address in RTA_VIA.


@dataclass(frozen=True, slots=True)
class Hop:
    """One next hop of a multipath route."""

    index: int
    gateway: Address | None
    weight: int


@dataclass(frozen=True, slots=True)
class RouteReply:
    """The result of a route lookup, as `ip route get` shows it.

    Attributes:
        kind: The route type, such as RTN_UNICAST or RTN_LOCAL.
        prefix_len: The prefix length of the matching route, if the request had RTM_F_FIB_MATCH.
        index: The index of the output interface, or 0 if there is none.
        gateway: The gateway, which may be an IPv6 address for an IPv4 destination (RFC 5549).
        table: The route's table, if the request had RTM_F_LOOKUP_TABLE.
        source: The route's `src`, if the request had RTM_F_FIB_MATCH.
        next_hops: The unparsed next hops or their group's id, which distinguish multipath routes.
        hops: The usable next hops of a multipath route. The kernel lists those of a group only
            with net.ipv4.nexthop_compat_mode = 1, which is the default.
    """

    kind: int
    prefix_len: int
    index: int
    gateway: Address | None
    mtu: int | None
    table: int
    metric: int
    source: Address | None
    next_hops: bytes
    hops: tuple[Hop, ...] = ()


@dataclass(frozen=True, slots=True)
class NeighbourReply:
    """One entry of the neighbour table.

    Attributes:
        state: NUD_* bits.
        flags: NTF_* bits.
        extended: NTF_EXT_* bits.
        mac: The MAC address, or None until it is resolved.
    """

    state: int
    flags: int
    extended: int
    protocol: int
    mac: bytes | None


def family_of(address: Address) -> int:
    """Returns AF_INET or AF_INET6, depending on the address."""
    return socket.AF_INET if address.version == 4 else socket.AF_INET6


def route_request(
    destination: Address, vrf: int, flags: int = 0, source: Address | None = None
) -> bytes:
    """Builds the request that `ip route get` sends.

    Args:
        vrf: The index of a VRF device, or 0. As in `ip route get ... vrf`, the index is sent as the
            output interface. The kernel's l3mdev rule then selects the VRF's table.
        flags: RTM_F_* bits.
        source: The packets' source address, for rules such as `ip rule add from`. With None, the
            kernel chooses the address.
    """
    length = destination.max_prefixlen
    source_length = length if source else 0
    body = ROUTE.pack(family_of(destination), length, source_length, 0, 0, 0, 0, 0, flags)
    values = {RTA_DST: destination.packed}
    if source:
        values[RTA_SRC] = source.packed
    if vrf:
        values[RTA_OIF] = u32(vrf)
    return build_request(RTM_GETROUTE, 0, body, values)


def table_request(family: int, table: int) -> bytes:
    """Builds the request for all routes of a table. The socket needs NETLINK_GET_STRICT_CHK."""
    fixed = ROUTE.pack(family, 0, 0, 0, 0, 0, 0, 0, 0)
    return build_request(RTM_GETROUTE, NLM_F_DUMP, fixed, {RTA_TABLE: u32(table)})


def parse_route(message: memoryview) -> RouteReply:
    """Parses the reply to `route_request`.

    Raises:
        struct.error: The message is truncated.
    """
    (_, prefix_len, _, _, _, _, _, kind, _), values = read(message, ROUTE)
    return RouteReply(
        kind=kind,
        prefix_len=prefix_len,
        index=number(values.get(RTA_OIF)),
        gateway=_gateway(values),
        mtu=number(nested(values.get(RTA_METRICS)).get(RTAX_MTU)) or None,
        table=number(values.get(RTA_TABLE)),
        metric=number(values.get(RTA_PRIORITY)),
        source=ip_address(values[RTA_PREFSRC]) if RTA_PREFSRC in values else None,
        next_hops=values.get(RTA_NH_ID) or values.get(RTA_MULTIPATH, b""),
        hops=tuple(_hops(values.get(RTA_MULTIPATH, b""))),
    )


def _gateway(values: dict[int, bytes]) -> Address | None:
    via = values.get(RTA_GATEWAY) or values.get(RTA_VIA, b"")[VIA_FAMILY:]
    return ip_address(via) if via else None


def _hops(next_hops: bytes) -> Iterator[Hop]:
    offset = 0
    while offset + NEXT_HOP.size <= len(next_hops):
        length, flags, extra_weight, index = NEXT_HOP.unpack_from(next_hops, offset)
        if not flags & RTNH_F_DEAD:
            values = nested(next_hops[offset + NEXT_HOP.size : offset + length])
            yield Hop(index, _gateway(values), 1 + extra_weight)
        offset += max(NEXT_HOP.size, (length + 3) & ~3)


def neighbour_request(index: int, address: Address) -> bytes:
    """Builds the request for one neighbour entry on an interface."""
    body = NEIGHBOUR.pack(family_of(address), index, 0, 0, 0)
    return build_request(RTM_GETNEIGH, 0, body, {NDA_DST: address.packed})


def parse_neighbour(message: memoryview) -> NeighbourReply:
    """Parses the reply to `neighbour_request`.

    Raises:
        struct.error: The message is truncated.
    """
    (_, _, state, flags, _), values = read(message, NEIGHBOUR)
    return NeighbourReply(
        state=state,
        flags=flags,
        extended=number(values.get(NDA_FLAGS_EXT)),
        protocol=number(values.get(NDA_PROTOCOL)),
        mac=values.get(NDA_LLADDR),
    )
