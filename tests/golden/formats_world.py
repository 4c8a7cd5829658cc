# SPDX-License-Identifier: BSD-2-Clause
"""Adapts the golden world to each tunnel format. It avoids scapy, which some VM guests lack."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from ipaddress import IPv4Address, IPv6Address

from tests.golden.world import FLOOD, PEERS, ROUTES, golden_world
from tests.model.data_path import Route, World
from tests.model.formats import Flavour

Address = IPv4Address | IPv6Address

GROUP6 = IPv6Address("ff05::7:2")
GROUP6_MAC = bytes.fromhex("333300070002")


def in_family(address: Address, version: int) -> Address:
    """Converts an underlay address of the golden world to the given IP version."""
    if version == 4:
        return address
    if address.is_multicast:
        return GROUP6
    return IPv6Address("fd00:8::") + address.packed[3]


def flavoured_route(route: Route, flavour: Flavour) -> Route:
    """Returns a golden route with addresses of the flavour's IP version."""
    destination = in_family(route.destination, flavour.version)
    is_group = destination == GROUP6
    return replace(
        route,
        destination=destination,
        destination_mac=GROUP6_MAC if is_group else route.destination_mac,
    )


@cache
def flavoured_world(flavour: Flavour) -> World:
    """Returns the golden world with this flavour's tunnel format and underlay addresses."""
    world = golden_world()
    return replace(
        world,
        flavour=flavour,
        address=in_family(world.address, flavour.version),
        flood_group=in_family(world.flood_group, flavour.version),
        routes={host: flavoured_route(route, flavour) for host, route in ROUTES.items()},
        flood=flavoured_route(FLOOD, flavour),
        peers={in_family(host, flavour.version): peer for host, peer in PEERS.items()},
    )
