# SPDX-License-Identifier: BSD-2-Clause
"""Reads the parts of a header template from the kernel's routes and neighbours."""

from __future__ import annotations

import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink

RESOLVE_TIMEOUT_S: Final = 3.0  # By default the kernel sends three solicitations, a second apart.
POLL_INTERVAL_S: Final = 0.002
DISCARD_PORT: Final = 9


@dataclass(frozen=True, slots=True)
class Route:
    """The way to one destination. `mtu` is the largest outer IP packet, in bytes."""

    link: netlink.Link
    destination_mac: bytes | None  # A group has no next hop.
    mtu: int


def source_for(destination: Address) -> Address:
    """Returns the source address that the kernel selects. No packet is sent.

    Raises:
        HostError: there is no route.
    """
    family = socket.AF_INET if destination.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((str(destination), DISCARD_PORT))
            return ip_address(probe.getsockname()[0].partition("%")[0])
    except OSError as error:
        raise HostError(f"there is no route to {destination}: {error.strerror}") from None


def route_to(destination: Address, source: Address, uplinks: Sequence[str] = ()) -> Route:
    """Looks up the next hop as an agent with these uplinks does, and waits for its MAC address.

    A group is reached through the first uplink, or else through the interface that has `source`.

    Raises:
        HostError: there is no route, or the next hop does not reply.
    """
    names = uplinks or filter(None, [netlink.interface_with(source)])
    links = [netlink.link(name) for name in names]
    if destination.is_multicast:
        if not links:
            raise HostError(f"no interface has the source address {source}")
        return Route(links[0], None, links[0].mtu)
    way = destination, source, links[0].vrf if links else 0, [link.index for link in links]
    deadline = time.monotonic() + RESOLVE_TIMEOUT_S
    if not netlink.resolve(*way) and not netlink.keep_neighbour(*way, only_once=True):
        raise HostError(f"there is no route to {destination}, or it is this host's own address")
    while not (hop := netlink.resolve(*way)):
        if time.monotonic() >= deadline:
            raise HostError(
                f"the next hop towards {destination} does not reply; start it, or pass "
                "source_mac=, destination_mac= and mtu="
            )
        time.sleep(POLL_INTERVAL_S)
    link = netlink.link(socket.if_indextoname(hop.interface_index))
    return Route(link, hop.destination_mac, hop.mtu)
