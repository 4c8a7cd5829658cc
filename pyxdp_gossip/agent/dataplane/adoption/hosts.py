# SPDX-License-Identifier: BSD-2-Clause
"""Reads the previous agent's peers from its maps."""

from __future__ import annotations

from dataclasses import dataclass

from pyxdp_gossip._native import HOST_MAX, NO_TEMPLATE, TEMPLATES, OwnerStates, PeerStruct
from pyxdp_gossip.addresses import Address, unpacked16
from pyxdp_gossip.agent.dataplane.maps.template_slots import TemplateSlots
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.linux.bpf.libbpf import AdoptionError, BpfMap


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


def active_hosts(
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
        addresses[PeerStruct.unpack(peers.lookup(key) or bytes(PeerStruct.size)).host] = address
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
