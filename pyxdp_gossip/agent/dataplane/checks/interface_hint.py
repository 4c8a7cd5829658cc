# SPDX-License-Identifier: BSD-2-Clause
"""Suggests an interface for [host], if the configured ones are unusable or too few."""

from __future__ import annotations

import socket
from collections.abc import Collection, Sequence
from contextlib import closing, suppress

from pyxdp_gossip.agent.dataplane.programs import link_pins
from pyxdp_gossip.agent.dataplane.uplink_choice import automatic_uplink_conflict
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.schema import toml_of
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.netlink.interfaces import is_ethernet


def advice_to_use(name: str, uplinks: Collection[str] = ()) -> str:
    """Returns the advice to configure the interface `name`, given the current `uplinks`."""
    if len(uplinks) > 1:
        return f'replace it with "{name}" in [host] interfaces'
    return f'set [host] interface = "{name}"'


def advice_to_add(config: Config, names: Sequence[str], traffic: str) -> str:
    """Returns the remedy for traffic that uses the interfaces `names`, which the agent lacks.

    The remedy has all changes without which the agent would refuse the resulting file.

    Args:
        traffic: describes what must be rerouted if the agent cannot serve those interfaces too.
    """
    host, options = config.host, config.dataplane
    wanted = [*host.uplinks, *names]
    try:
        obstacle = automatic_uplink_conflict(wanted)
    except HostError:
        obstacle = "an interface was deleted"
    if obstacle:
        return f"make {traffic} use only {' or '.join(host.uplinks)}, because {obstacle}"
    changes = [f"[host] interfaces = {toml_of(wanted)} without `interface`"]
    if host.address is None:
        changes.append("[host] address")
    if config.gossip.group:
        changes.append("[gossip] members without `group` on all hosts")
    if not ENCAPSULATIONS[options.encapsulation].is_marked:
        changes.append('[dataplane] encapsulation = "gue" on all hosts')
    return f"set {', '.join(changes)}, and restart the agent"


def advice_for_route(config: Config, index: int) -> str:
    """Returns the remedy for a route to another host through the interface with this index."""
    return advice_to_add(config, [name_of(index)], "the routes between the hosts")


def name_of(index: int) -> str:
    """Returns the name of an interface, or a placeholder if it has been deleted."""
    try:
        return socket.if_indextoname(index)
    except OSError:
        return "NAME"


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
        return is_ethernet(netlink.link(name))
    return False
