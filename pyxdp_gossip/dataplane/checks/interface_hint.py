# SPDX-License-Identifier: BSD-2-Clause
"""Suggests an interface for [host], if the configured one cannot be used."""

from __future__ import annotations

import socket
from collections.abc import Collection
from contextlib import closing, suppress

from pyxdp_gossip import netlink
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.dataplane.programs import link_pins
from pyxdp_gossip.errors import HostError


def advice_to_use(name: str, uplinks: Collection[str] = ()) -> str:
    """Returns the advice to configure the interface `name`, given the current `uplinks`."""
    if len(uplinks) > 1:
        return f'replace it with "{name}" in [host] interfaces'
    return f'set [host] interface = "{name}"'


def why_unusable(link: netlink.Link, uplinks: Collection[str] = ()) -> tuple[str, str]:
    """Returns the reason why an existing interface is unusable and a remedy, or two empty strings.

    A port of a bridge or bond is unusable, because the bridge or bond (its master) receives the
    port's packets before the stack does. Addresses, routes and neighbours belong to the master.

    A VLAN device is usable only with a single 802.1Q tag, which is all that a header template has.
    """
    if link.is_802_1ad or (link.below and netlink.link(link.below).below):
        tags = "802.1ad tags" if link.is_802_1ad else "stacked VLAN tags"
        return (
            f"{link.name} has {tags}, which the agent cannot send",
            "use an interface that is untagged, or has a single 802.1Q tag",
        )
    if not link.master:
        return "", ""
    master = netlink.link(socket.if_indextoname(link.master))
    reason = f"{link.name} belongs to the {master.kind or 'interface'} {master.name}"
    return reason, advice_to_use(master.name, uplinks)


def find_renamed(config: Config) -> str:
    """Returns the probable new name of a missing interface, or "" if there is no candidate.

    The first candidate is the interface that has the configured address. The second is an
    interface to which a previous agent's program is attached. If the missing interface is a VLAN
    interface, that program is on its parent device.
    """
    found = netlink.interface_with(config.host.address) if config.host.address else None
    if found and found not in config.host.uplinks and _may_be_uplink(found):
        return found
    for pinned in link_pins.links(config.dataplane.pins):
        with closing(pinned), suppress(OSError):
            name = socket.if_indextoname(pinned.ifindex)
            if name not in config.host.uplinks:
                return name
    return ""


def _may_be_uplink(name: str) -> bool:
    """Returns False for loopback and dummy devices.

    A host with several uplinks keeps its address on such a device, but the device is no uplink.
    """
    with suppress(HostError):
        link = netlink.link(name)
        return any(link.mac) and link.kind != "dummy"
    return False
