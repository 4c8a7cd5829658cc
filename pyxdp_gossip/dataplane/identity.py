# SPDX-License-Identifier: BSD-2-Clause
"""Fills in this host's interface and id, so that all hosts can share one configuration file.

A host without a configured id starts with the low 16 bits of its address, which are unique in most
POPs. If the gossip shows that this id is taken, the host picks a random one. The id is stored in a
file together with the host's address and MAC address. A host that was cloned from a machine image
can thus recognize the file as another host's, and ignore it.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
from collections.abc import Container, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from itertools import combinations
from pathlib import Path
from typing import Any

from pyxdp_gossip import netlink
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.host import AUTO_ID, HOST_ID_MAX
from pyxdp_gossip.config.text_file import read_text
from pyxdp_gossip.descriptors.folders import make_folder
from pyxdp_gossip.errors import ConfigError, HostError
from pyxdp_gossip.netlink.interfaces import addresses_of, is_ethernet, is_tunnel
from pyxdp_gossip.netlink.routes import default_route
from pyxdp_gossip.session import Address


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
        advice = "; with several uplinks, also set [gossip] members" * needs_members
        raise HostError(f"{error}{advice}") from None


def with_interface(config: Config) -> Config:
    """Returns the configuration with interface names, if it has none or only a glob pattern.

    Of the default route's interfaces, it takes all that the agent can serve together. With
    multicast that is only one. The first of them determines the host's address.

    Raises:
        HostError: no interface fits, or several do and none has the default route.
    """
    pattern = config.host.interface or "*"
    if not set(pattern) & set("*?["):
        return config
    names = [name for _, name in socket.if_nameindex() if fnmatchcase(name, pattern)]
    if not config.host.interface or len(names) != 1:
        address = config.host.address
        route = default_route(address.version if address else config.gossip.version or 4)
        names = _best_first(config, [name for name in route.interfaces if name in names])
        if not names:
            matching = f' that matches "{pattern}"' if config.host.interface else ""
            raise HostError(f"no interface{matching} has the default route: set [host] interface")
    uplinks = names[:1]
    for name in () if config.gossip.group else names[1:]:
        if not why_not_together([*uplinks, name]):
            uplinks.append(name)
    several = tuple(uplinks) if len(uplinks) > 1 else ()
    return replace(config, host=replace(config.host, interface=uplinks[0], interfaces=several))


def _best_first(config: Config, names: list[str]) -> list[str]:
    """Sorts possible uplinks. Those of equal rank keep their order.

    The previous agent's uplinks come first, because its programs still forward there, and the
    other hosts know this host by that address.
    """
    if len(names) < 2:
        return names
    # The offline commands import this module, and must work without libxdp.
    from pyxdp_gossip.dataplane.programs import link_pins

    attached = link_pins.interface_indexes(config.dataplane.pins)

    def rank(name: str) -> tuple[int, bool, bool, bool]:
        link = netlink.link(name)
        device = netlink.device_of(link).index
        place = attached.index(device) if device in attached else len(attached)
        return place, is_tunnel(link), not _has_address(config, name), not link.up

    return sorted(names, key=rank)


def _has_address(config: Config, name: str) -> bool:
    """Returns whether an interface has `[host] address`, or without that key any usable one."""
    if config.host.address:
        return config.host.address in addresses_of(name)
    vips = {service.vip for service in config.services}
    try:
        netlink.first_address(name, config.gossip.version or 4, vips)
    except HostError:
        return False
    return True


def why_not_together(names: Sequence[str]) -> str:
    """Returns why one agent cannot serve all of these interfaces, or "" if it can.

    Raises:
        HostError: an interface is missing.
    """
    links = [netlink.link(name) for name in names]
    for link in links:
        if not is_ethernet(link):
            return f"{link.name} is not an Ethernet interface"
    return conflict_of(links)


def conflict_of(links: Sequence[netlink.Link]) -> str:
    """Returns why the agent refuses to start on these interfaces together, or ""."""
    for link, other in combinations(links, 2):
        if (device := netlink.device_of(link).name) == netlink.device_of(other).name:
            return f"{link.name} and {other.name} use the same device, {device}"
        if link.vrf != other.vrf:
            return f"{link.name} and {other.name} are not in the same VRF"
    return ""


def with_identity(config: Config, taken: Container[int] = ()) -> Config:
    """Returns the configuration with an interface and an id. It changes nothing on this host.

    Args:
        taken: the ids that other hosts are known to have.

    Raises:
        HostError: no interface fits, or the interface has no address.
    """
    config = with_interface(config)
    if config.host.id != AUTO_ID:
        return config
    host_id = _stored_id(config)
    if host_id is None:
        host_id = (int(underlay_address(config)) & 0xFFFF) % (HOST_ID_MAX + 1)
    while host_id in taken:
        host_id = int.from_bytes(os.urandom(4)) % (HOST_ID_MAX + 1)
    return replace(config, host=replace(config.host, id=host_id))


def store_id(config: Config) -> None:
    """Writes the id to `[host] id_file`, unless the file has it already.

    Raises:
        OSError: the file cannot be written.
    """
    path = config.host.id_file
    text = json.dumps({"id": config.host.id, **_machine(config)}) + "\n"
    with contextlib.suppress(ConfigError):
        if read_text(path) == text:
            return
    make_folder(path.parent)
    temporary = path.with_name(f"{path.name}.{config.host.id}.new")
    temporary.write_text(text)
    temporary.replace(path)


def _machine(config: Config) -> dict[str, str]:
    mac = netlink.link(config.host.interface).mac
    return {"address": str(underlay_address(config)), "mac": mac.hex(":")}


def id_file_warning(config: Config) -> str:
    """Returns a warning if `[host] id_file` exists but is invalid, or else ""."""
    path = config.host.id_file
    if not os.path.exists(path) or _read_id_file(path):
        return ""
    return f"{path}: ignored, because it is damaged or was edited; to choose an id, set [host] id"


def _read_id_file(path: Path) -> dict[str, Any]:
    """Returns what `store_id` wrote, or {} if the file is missing or invalid."""
    try:
        stored: dict[str, Any] = json.loads(read_text(path))
        is_valid = type(stored["id"]) is int and 0 <= stored["id"] <= HOST_ID_MAX
    except (ConfigError, ValueError, KeyError, TypeError):
        return {}
    return stored if is_valid and stored.keys() & {"address", "mac"} else {}


def _stored_id(config: Config) -> int | None:
    """Returns the stored id, unless both the address and the MAC address have changed since."""
    stored = _read_id_file(config.host.id_file)
    is_ours = stored and any(stored.get(name) == value for name, value in _machine(config).items())
    return stored["id"] if is_ours else None
