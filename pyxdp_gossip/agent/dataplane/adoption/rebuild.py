# SPDX-License-Identifier: BSD-2-Clause
"""Copies the peers and their sessions from pinned maps that cannot be adopted into new maps.

The gossip would provide both, but only from hosts whose agents run. In a deployment they may all be
down. An agent with empty maps would then consider itself alone: it would reset the other hosts' TCP
clients, pass their datagrams to its own server, and drop the strays that those hosts forward.

The maps that are read here have the same layout in every release that has them. The copies are
unverified, and are treated as adopted entries are (adoption.py).
"""

from __future__ import annotations

import sys
from contextlib import ExitStack, suppress
from dataclasses import replace

from pyxdp_gossip._native import (
    OwnerStates,
    ServiceStruct,
    SessionTable,
    copy_sessions,
    sync_service_table,
)
from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.agent.dataplane.adoption.hosts import AdoptedHost, active_hosts
from pyxdp_gossip.agent.dataplane.maps.host_maps import HostMaps
from pyxdp_gossip.agent.dataplane.maps.pins import pinned_map
from pyxdp_gossip.agent.dataplane.maps.services import read_services
from pyxdp_gossip.agent.dataplane.maps.template_slots import TemplateSlots
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.linux.bpf.libbpf import AdoptionError, BpfMap, map_shape


def copy_pinned(maps: HostMaps, settings: DataplaneSettings) -> tuple[AdoptedHost, ...]:
    """Fills new maps, and returns the previous agent's peers, which have no templates yet.

    A map that is missing or damaged is left out, along with whatever depends on it.
    """
    hosts: tuple[AdoptedHost, ...] = ()
    with suppress(AdoptionError), ExitStack() as stack:

        def pinned(name: str, *, any_size: bool = False) -> BpfMap:
            old = stack.enter_context(pinned_map(settings.pins, name))
            wanted = map_shape(maps.by_name[name].fd)
            if map_shape(old.fd) != (wanted.resized(old.max_entries) if any_size else wanted):
                raise AdoptionError(f"the pinned map {name} has a different type, size or flags")
            return old

        peers, owners = pinned("peers"), OwnerStates(memory=pinned("owners").contents())
        templates = TemplateSlots(memoryview(pinned("templates").contents()))
        hosts = active_hosts(peers, owners, templates, settings)
        maps.by_name["peers"].copy_from(peers, (packed16(adopted.address) for adopted in hosts))
        for adopted in hosts:
            maps.owners.activate(adopted.host)

        # A session's key has the slot of its service, so the services must keep their slots.
        services = read_services(pinned("services").contents())
        sync_service_table(maps.services, services)
        for family, table in maps.tables.items():
            with suppress(AdoptionError):
                old = _open_table(pinned(f"sessions{family}", any_size=True), family, owners)
                copy_sessions(old, table, settings.sessions_max[family])

        # Without its row, a server would not count as a QUIC server until its next handshake.
        slots = (row.slot.to_bytes(4, sys.byteorder) for row in ServiceStruct.iter_unpack(services))
        maps.by_name["udp_services"].copy_from(pinned("udp_services"), slots)
    return tuple(replace(adopted, template=None) for adopted in hosts)


def _open_table(array: BpfMap, family: int, owners: OwnerStates) -> SessionTable:
    buckets = array.max_entries - 1  # The first element is the table's header.
    try:
        return SessionTable(family, buckets, owners, memory=array.memory(), adopt=True)
    except (OSError, ValueError) as error:
        raise AdoptionError(f"cannot read the pinned map `{array.name}`: {error}") from None
