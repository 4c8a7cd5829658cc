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

If the maps cannot be adopted, `rebuild.py` copies their essential contents into new ones.
"""

from __future__ import annotations

import time
from dataclasses import dataclass

from pyxdp_gossip._native import HOST_MAX, NO_TEMPLATE, OwnerStates
from pyxdp_gossip.addresses import Address, unpacked16
from pyxdp_gossip.agent.dataplane.adoption import rebuild
from pyxdp_gossip.agent.dataplane.adoption.hosts import AdoptedHost, active_hosts
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.maps.pins import MapPins
from pyxdp_gossip.agent.dataplane.maps.template_slots import FLOOD
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.linux.bpf.libbpf import AdoptionError, BpfMap
from pyxdp_gossip.units import NS_PER_MS


@dataclass(frozen=True, slots=True)
class Adoption:
    """The result of trying to adopt the previous agent's maps.

    Attributes:
        adopted: Whether the tables were adopted, with the templates of `hosts`.
        hosts: The previous agent's peers, which new maps have too.
        rebuilt_because: The reason why a previous agent's tables could not be adopted, or "".
        flood_group: The flood group in the adopted maps, or None.
    """

    adopted: bool = False
    hosts: tuple[AdoptedHost, ...] = ()
    rebuilt_because: str = ""
    flood_group: Address | None = None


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
                    return maps, _take_over(maps, settings)
                except BaseException:
                    maps.close()
                    raise
    except AdoptionError as refusal:
        reason = str(refusal)
    maps = HostMaps(settings)
    try:
        return maps, Adoption(hosts=rebuild.copy_pinned(maps, settings), rebuilt_because=reason)
    except BaseException:
        maps.close()
        raise


def _take_over(maps: HostMaps, settings: DataplaneSettings) -> Adoption:
    """Prepares adopted maps for this agent."""
    peers = maps.by_name["peers"]
    hosts = active_hosts(peers, maps.owners, maps.slots, settings)
    slots = {adopted.host: adopted.template for adopted in hosts if adopted.template is not None}
    flood = maps.config.flood_template
    if settings.config.gossip.flood_group is not None and flood != NO_TEMPLATE:
        slots[FLOOD] = flood
    maps.slots.take_over(slots)
    for table in (maps.table4, maps.table6):
        table.renew(time.monotonic_ns() // NS_PER_MS)
    _remove_other_hosts(maps.owners, peers, hosts, settings.config.host.id)
    group = maps.config.flood_group_be
    return Adoption(
        adopted=True, hosts=hosts, flood_group=unpacked16(group) if any(group) else None
    )


def _remove_other_hosts(
    owners: OwnerStates, peers: BpfMap, kept: tuple[AdoptedHost, ...], own: int
) -> None:
    """Removes all state of the hosts that are not kept, and invalidates this host's own claims.

    This host's sockets are scanned again later. Until then, each packet causes a socket lookup.
    """
    known = {adopted.host for adopted in kept}
    addresses = {adopted.address for adopted in kept}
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
