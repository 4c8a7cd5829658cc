# SPDX-License-Identifier: BSD-2-Clause
"""Selects this host's uplinks and address, so that all hosts can share one configuration file."""

from __future__ import annotations

import json
import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from itertools import combinations
from pathlib import Path
from typing import Any

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.problems import Fault
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.gossip import lists_members
from pyxdp_gossip.config.host import HOST_ID_MAX
from pyxdp_gossip.config.member_list import MemberList
from pyxdp_gossip.config.text_file import read_text
from pyxdp_gossip.errors import ConfigError, HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.netlink.interfaces import addresses_of, is_ethernet, is_tunnel
from pyxdp_gossip.linux.netlink.routes import default_route


def underlay_address(config: Config) -> Address:
    """Returns the address at which the other hosts reach this one.

    An unnumbered uplink has no address. The host's address is then the default route's source.

    Raises:
        HostError: the interface is missing, or has no address.
    """
    vips = {service.vip for service in config.services}
    version, interface = config.gossip.version or 4, config.host.interface
    try:
        return config.host.address or netlink.first_address(interface, version, vips)
    except HostError as error:
        route = default_route(version)
        if interface not in route.interfaces:
            raise
        if route.source and route.source not in vips:
            return route.source
        needs_members = len(route.interfaces) > 1 and config.gossip.group is not None
        advice = "; with several uplinks, also set [gossip] members without `group`" * needs_members
        raise HostError(f"{error}{advice}") from None


def with_interface(config: Config) -> Config:
    """Returns the configuration with interface names, if it has none or only a glob pattern.

    Of the default route's interfaces, it takes all that the agent can serve together. With
    multicast that is only one. The first of them determines the host's address.

    Raises:
        HostError: no interface fits, or several do and none has the default route.
    """
    uplinks = _usable_uplinks(config)
    if not uplinks:
        return config
    several = tuple(uplinks) if len(uplinks) > 1 and not config.gossip.group else ()
    return replace(config, host=replace(config.host, interface=uplinks[0], interfaces=several))


def group_conflict(config: Config) -> Fault | None:
    """Returns a fault if `with_interface` leaves out an uplink on which members reach this host.

    They reach an address on `lo` through any uplink. Hosts that list no members meet only on a
    shared link, because multicast gossip is not routed.

    Raises:
        HostError: no interface fits, or the host has no address.
    """
    if not config.gossip.group or not lists_members(config.gossip):
        return None
    if len(uplinks := _usable_uplinks(config)) < 2:
        return None
    address = underlay_address(with_interface(config))
    holder = netlink.interface_with(address)
    if holder is None or is_ethernet(netlink.link(holder)):
        return None
    return Fault(
        f"{address} is on {holder}, so the other hosts' packets can arrive on "
        f"{' and '.join(uplinks)}, but multicast works with only one uplink",
        f"remove [gossip] group on all hosts, and list their addresses on {holder} as the members; "
        "or set [host] interface if only one uplink gets those packets",
    )


def _usable_uplinks(config: Config) -> list[str]:
    """Returns the interfaces that can be served together, or [] if the configuration names them."""
    pattern = config.host.interface or "*"
    if not set(pattern) & set("*?["):
        return []
    names = [name for _, name in socket.if_nameindex() if fnmatchcase(name, pattern)]
    if not config.host.interface or len(names) != 1:
        address = config.host.address
        route = default_route(address.version if address else config.gossip.version or 4)
        names = _best_first(config, [name for name in route.interfaces if name in names])
        if not names:
            matching = f' that matches "{pattern}"' if config.host.interface else ""
            raise HostError(f"no interface{matching} has the default route: set [host] interface")
    uplinks = names[:1]
    for name in names[1:]:
        if not automatic_uplink_conflict([*uplinks, name]):
            uplinks.append(name)
    return uplinks


def _best_first(config: Config, names: list[str]) -> list[str]:
    """Sorts possible uplinks. Those of equal rank keep their order.

    The previous agent's uplinks come first, because its programs still forward there, and the
    other hosts know this host by that address. A stored id file may show the first uplink by name,
    whatever the routes' weights. Such a host stays there, with its peers, after a reboot.
    An address that the members list outranks both. Before that, Ethernet outranks a tunnel, then
    an interface with an address outranks one without, and then one with a carrier.
    """
    if len(names) < 2:
        return names
    # The offline commands import this module, and must work without libxdp.
    from pyxdp_gossip.agent.dataplane.programs import link_pins

    attached = link_pins.interface_indexes(config.dataplane.pins)
    stored_mac = read_id_file(config.host.id_file).get("mac")
    listed = _listed_addresses(config)

    def rank(name: str) -> tuple[int, ...]:
        link, address = netlink.link(name), _address_on(config, name)
        device = netlink.device_of(link).index
        place = attached.index(device) if device in attached else len(attached)
        stays = name == min(names) and link.mac.hex(":") == stored_mac
        is_listed = address in listed
        return place, is_tunnel(link), address is None, not link.up, not is_listed, not stays

    return sorted(names, key=rank)


def _listed_addresses(config: Config) -> set[Address]:
    """Returns the members' addresses. Names are left out, because DNS could delay the start."""
    listed = set(config.gossip.members)
    if config.gossip.members_file:
        with suppress(ConfigError):  # The agent reports the file's error.
            listed.update(MemberList.load(config.gossip.members_file).addresses)
    return listed


def _address_on(config: Config, name: str) -> Address | None:
    """Returns `[host] address` if an interface has it, or without that key its first usable one."""
    if config.host.address:
        return config.host.address if config.host.address in addresses_of(name) else None
    vips = {service.vip for service in config.services}
    try:
        return netlink.first_address(name, config.gossip.version or 4, vips)
    except HostError:
        return None


def automatic_uplink_conflict(names: Sequence[str]) -> str:
    """Returns why one agent cannot serve all of these interfaces, or "" if it can.

    Raises:
        HostError: an interface is missing.
    """
    links = [netlink.link(name) for name in names]
    for link in links:
        if not is_ethernet(link):
            return f"{link.name} is not an Ethernet interface"
    return uplink_conflict(links)


def uplink_conflict(links: Sequence[netlink.Link]) -> str:
    """Returns why the agent refuses to start on these interfaces together, or ""."""
    for link, other in combinations(links, 2):
        if (device := netlink.device_of(link).name) == netlink.device_of(other).name:
            return f"{link.name} and {other.name} use the same device, {device}"
        if link.vrf != other.vrf:
            return f"{link.name} and {other.name} are not in the same VRF"
    return ""


def read_id_file(path: Path) -> dict[str, Any]:
    """Returns what `identity.store_id` wrote, or {} if the file is missing or invalid."""
    try:
        stored: dict[str, Any] = json.loads(read_text(path))
        is_valid = type(stored["id"]) is int and 0 <= stored["id"] <= HOST_ID_MAX
    except (ConfigError, ValueError, KeyError, TypeError, RecursionError):
        return {}
    return stored if is_valid and stored.keys() & {"address", "mac"} else {}
