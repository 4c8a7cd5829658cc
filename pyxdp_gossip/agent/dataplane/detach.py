# SPDX-License-Identifier: BSD-2-Clause
"""Removes the programs and pins of an agent that was killed, or was stopped for an upgrade."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path

from pyxdp_gossip._native import ConfigStruct
from pyxdp_gossip.agent.dataplane.maps.pins import (
    LAYOUT_ID,
    FolderLock,
    pinned_map,
    read_stamp,
    remove_maps,
)
from pyxdp_gossip.agent.dataplane.programs import link_pins, next_program, repin, sent_resets, tc
from pyxdp_gossip.agent.dataplane.uplink_choice import with_interface
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import HostError, RunningError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.libbpf import AdoptionError
from pyxdp_gossip.linux.bpf.links import PinnedLink
from pyxdp_gossip.linux.descriptors.folders import exists


def detach_all(config: Config) -> list[str]:
    """Removes an agent's programs, links, pins, tc filter, flood group and managed neighbours.

    The VIPs stay announced, because the proxy keeps running. The function is idempotent, and must
    run in the agent's network namespace.

    Returns:
        A description of each item that was found. The pins are removed in any case.

    Raises:
        HostError: An agent is running, the agent ran in another network namespace, or a privilege
            is missing. Nothing was changed.
    """
    pins = config.dataplane.pins
    indexes = set().union(*_uplinks(config))
    repin.repin(config, indexes)
    found, linked = _remove_pins(pins)
    indexes |= linked
    for index in indexes:
        if other := detach_other(pins, index):
            found.append(f"the stale programs of {other.name}")
    return found + _clear_interfaces(config, indexes)


def detach_pinned(config: Config) -> list[str]:
    """Acts like `detach_all`, for a configuration of which only the pin folder is reliable.

    It changes only the interfaces that the pins lead to, because another agent may use the others.
    """
    found, linked = _remove_pins(config.dataplane.pins)
    confirmed = (uplink for uplink in _uplinks(config) if uplink & linked)
    return found + _clear_interfaces(config, linked.union(*confirmed))


def _remove_pins(pins: Path) -> tuple[list[str], set[int]]:
    """Returns descriptions of the removed programs, and the indexes of their interfaces."""
    if not _pins_exist(pins):
        return [], set()
    try:
        lock = FolderLock(pins)
    except RunningError:
        raise HostError(f"an agent is running with the pins in {pins}: stop it first") from None
    found, indexes = [], set()
    with closing(lock):
        _check_namespace(pins)
        for link in link_pins.links(pins):
            indexes.add(link.ifindex)
            link.remove()
            found.append("the XDP program")
        found += _remove_other_pins(pins)
    return found, indexes - {0}  # A link whose interface was deleted has the index 0.


def _clear_interfaces(config: Config, indexes: set[int]) -> list[str]:
    """Removes the tc filters, the flood group and the managed neighbours."""
    pins, group = config.dataplane.pins, config.gossip.flood_group
    found = []
    for index in indexes:
        found += tc.detach(pins, index)
        if group and netlink.leave_group_address(index, group):
            found.append(f"the group {group}")
        for neighbour in netlink.kept_neighbours(index):
            netlink.release_neighbour(neighbour)
    return found


def _remove_other_pins(pins: Path) -> list[str]:
    """Removes all pins except those of the XDP programs, and describes the programs it found."""
    sockops = PinnedLink.find(pins / "sockops")
    if sockops:
        sockops.remove()
    sent_resets.detach(pins)
    found = ["the sockops program"] if sockops else []
    for index in tc.pinned_interfaces(pins):
        found += tc.detach(pins, index)
    next_program.unpin_array(pins)
    remove_maps(pins)
    return found


def detach_other(pins: Path, index: int) -> Path | None:
    """Detaches from an interface the programs that an agent with another [host] id left behind.

    Such programs remain after the operator has changed the host's id.

    Returns:
        That agent's pin folder, or None if there is no such agent or it is still running.
    """
    other = link_pins.pins_of_other_id(pins, index)
    if other is None:
        return None
    try:
        lock = FolderLock(other)
    except RunningError:
        return None
    with closing(lock):
        for link in link_pins.links(other):
            link.remove()
        _remove_other_pins(other)
    return other


def _uplinks(config: Config) -> list[set[int]]:
    """Returns the index of each uplink, together with that of its parent if it is a VLAN."""
    with suppress(HostError):  # The pinned links name the interface too.
        config = with_interface(config)
    found = []
    for name in config.host.uplinks:
        with suppress(HostError):  # The interface was deleted, together with its programs.
            interface = netlink.link(name)
            found.append({interface.index, netlink.device_of(interface).index})
    return found


def _pins_exist(pins: Path) -> bool:
    try:
        return exists(pins)
    except OSError as error:
        raise HostError(f"{pins}: {error.strerror}; run as root") from None


def _check_namespace(pins: Path) -> None:
    """Fails if the agent ran in another network namespace, where interface indexes differ."""
    cookie = _namespace_of(pins)
    if cookie is not None and cookie != netlink.netns_cookie():
        raise HostError(
            f"the agent with the pins in {pins} ran in another network namespace: run this "
            "command in that namespace"
        )


def _namespace_of(pins: Path) -> int | None:
    """Returns the netns cookie that is stored in the pinned maps.

    Returns None if the maps are missing, or if their layout differs from this build's.
    """
    with (
        suppress(AdoptionError),
        pinned_map(pins, "stamp") as stamp,
        pinned_map(pins, "config") as config,
    ):
        if read_stamp(stamp).layout == LAYOUT_ID:
            with config.memory() as memory:
                return ConfigStruct.unpack(memory[: ConfigStruct.size]).netns_cookie
    return None
