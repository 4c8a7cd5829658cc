# SPDX-License-Identifier: BSD-2-Clause
"""Lets a new agent take over the maps of the previous agent.

With empty tables, all strays would be flooded until the other hosts have sent their sessions.
Nearly all old entries are still correct, but they are unverified. They are treated as follows:

* This host's own entries are invalidated at once, and every socket is claimed again.
* Every host that was active is probed, and counts as a member whose agent has sent nothing yet.
  The reply to the probe decides what happens to that host's entries:
  - If the host's agent replies, the entries stay valid until it has sent its current sessions.
  - If only the host's XDP program replies, the entries are kept.
  - If there is no reply, the entries are invalidated.
* Adopted entries have no timestamp, so any timestamped claim from another host wins.
* Entries that mark a session as unowned are removed, because they record a decision of the
  previous agent.

If the maps cannot be adopted, the list of active hosts is still taken over. The other agents may
all be down, as in a deployment, and then no gossip names their hosts. Without the list, this agent
would consider itself alone: it would reset their clients, and drop the strays that they forward.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from typing import Final

from pyxdp_gossip._native import HOST_MAX, NO_TEMPLATE, TEMPLATES, OwnerStates, PeerStruct
from pyxdp_gossip.bpf.libbpf import AdoptionError, BpfMap, map_shape
from pyxdp_gossip.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.dataplane.maps.pins import MapPins, pinned_map
from pyxdp_gossip.dataplane.maps.template_slots import FLOOD, TemplateSlots
from pyxdp_gossip.dataplane.settings import DataplaneSettings
from pyxdp_gossip.session import Address, packed16, unpacked16

NS_PER_MS: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class AdoptedHost:
    """Another host that was active when the previous agent stopped.

    Attributes:
        template: The index of the host's header template, or None.
    """

    host: int
    address: Address
    tunnel_port: int
    template: int | None


@dataclass(frozen=True, slots=True)
class Adoption:
    """The result of trying to adopt the previous agent's maps.

    Attributes:
        adopted: Whether the tables were adopted, with the templates of `hosts`.
        hosts: The previous agent's peers. The maps accept their packets, even if they are new.
        rebuilt_because: The reason why a previous agent's tables could not be adopted, or "".
    """

    adopted: bool = False
    hosts: tuple[AdoptedHost, ...] = ()
    rebuilt_because: str = ""


def open_maps(settings: DataplaneSettings, pins: MapPins) -> tuple[HostMaps, Adoption]:
    """Adopts the pinned maps, or creates new maps if no compatible ones are pinned.

    Raises:
        HostError: The kernel rejected the programs or the maps.
    """
    reason = ""
    try:
        with pins.open_pinned() as pinned:
            if pinned:
                maps = HostMaps(settings, pinned)
                try:
                    return maps, Adoption(adopted=True, hosts=_take_over(maps, settings))
                except BaseException:
                    maps.close()
                    raise
    except AdoptionError as refusal:
        reason = str(refusal)
    maps = HostMaps(settings)
    try:
        return maps, Adoption(hosts=_copy_hosts(maps, settings), rebuilt_because=reason)
    except BaseException:
        maps.close()
        raise


def _copy_hosts(maps: HostMaps, settings: DataplaneSettings) -> tuple[AdoptedHost, ...]:
    """Enters the pinned maps' active hosts into new maps, without templates, and returns them.

    The three maps that this reads have the same layout in all releases. If one is missing or
    damaged, the result is empty.
    """
    with suppress(AdoptionError), ExitStack() as stack:
        names = ("peers", "owners", "templates")
        old = {name: stack.enter_context(pinned_map(settings.pins, name)) for name in names}
        if all(map_shape(old[name].fd) == map_shape(maps.by_name[name].fd) for name in names):
            owners = OwnerStates(memory=_copy_of(old["owners"]))
            slots = TemplateSlots(memoryview(_copy_of(old["templates"])))
            hosts = _active_hosts(old["peers"], owners, slots, settings)
            for one in hosts:
                key = packed16(one.address)
                maps.by_name["peers"].update(key, _peer_row(old["peers"], key))
                maps.owners.activate(one.host)
            return tuple(replace(one, template=None) for one in hosts)
    return ()


def _copy_of(array: BpfMap) -> bytearray:
    with array.memory() as memory:
        return bytearray(memory)


def _peer_row(peers: BpfMap, key: bytes) -> bytes:
    return peers.lookup(key) or bytes(PeerStruct.size)


def _take_over(maps: HostMaps, settings: DataplaneSettings) -> tuple[AdoptedHost, ...]:
    """Prepares adopted maps for this agent, and returns the hosts whose templates stay in use."""
    peers = maps.by_name["peers"]
    hosts = _active_hosts(peers, maps.owners, maps.slots, settings)
    slots = {one.host: one.template for one in hosts if one.template is not None}
    flood = maps.config.flood_template
    if settings.config.gossip.flood_group is not None and flood != NO_TEMPLATE:
        slots[FLOOD] = flood
    maps.slots.take_over(slots)
    for table in (maps.table4, maps.table6):
        table.renew(time.monotonic_ns() // NS_PER_MS)
    _remove_other_hosts(maps.owners, peers, hosts, settings.config.host.id)
    return hosts


def _active_hosts(
    peers: BpfMap, owners: OwnerStates, slots: TemplateSlots, settings: DataplaneSettings
) -> tuple[AdoptedHost, ...]:
    """Returns the other hosts that the maps list as active and with a tunnel address.

    Raises:
        AdoptionError: The maps are inconsistent.
    """
    addresses = {}
    for key in peers.each_key():
        address = unpacked16(key)
        if address.version != settings.address.version:
            raise AdoptionError("the pinned map `peers` has addresses of another IP version")
        addresses[PeerStruct.unpack(_peer_row(peers, key)).host] = address
    found = []
    for host in range(HOST_MAX + 1):
        if host == settings.config.host.id or not owners.is_active(host) or host not in addresses:
            continue
        index = owners.state(host)[2]
        if index != NO_TEMPLATE and index >= TEMPLATES:
            raise AdoptionError("the pinned map `owners` is damaged")
        template = None if index == NO_TEMPLATE else index
        port = 0 if template is None else slots.tunnel_port(template)
        port = port or settings.config.dataplane.tunnel_port
        found.append(AdoptedHost(host, addresses[host], port, template))
    return tuple(found)


def _remove_other_hosts(
    owners: OwnerStates, peers: BpfMap, kept: tuple[AdoptedHost, ...], own: int
) -> None:
    """Removes all state of the hosts that are not kept, and invalidates this host's own claims.

    This host's sockets are scanned again later. Until then, each packet causes a socket lookup.
    """
    known = {one.host for one in kept}
    addresses = {one.address for one in kept}
    for host in range(HOST_MAX + 1):
        _, flags, index = owners.state(host)
        if flags:
            owners.drop_previous(host)
        if host in known or (not flags and index == NO_TEMPLATE):
            continue
        owners.void(host)
        owners.set_template(host, None)
        if host != own:
            owners.deactivate(host)
    for key in list(peers.each_key()):
        if unpacked16(key) not in addresses:
            peers.delete(key)
