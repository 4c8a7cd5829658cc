# SPDX-License-Identifier: BSD-2-Clause
"""Translates a peer's service indexes to this host's slots."""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Iterable, Mapping
from functools import reduce
from weakref import WeakValueDictionary

from pyxdp_gossip.config.config import SERVICES_MAX
from pyxdp_gossip.event_records import NO_SLOT
from pyxdp_gossip.gossip.state.service_list import ListPart, ServiceList
from pyxdp_gossip.gossip.wire.messages import Services
from pyxdp_gossip.session import Service, packed16

Entries = tuple[tuple[int, Service], ...]


def build_row(slot: int) -> bytes:
    """Returns a translation table with a single entry, which maps service index 0 to `slot`."""
    return array("H", [slot]).tobytes()


def slot_of(translation: bytes, index: int) -> int:
    """Returns the local slot for a peer's service index, or `NO_SLOT` for an unknown index."""
    row = memoryview(translation).cast("H")
    return row[index] if index < len(row) else NO_SLOT


def service_id(service: Service) -> int:
    """Returns a 64-bit id for a service, which is the same on all hosts."""
    name = f"{service.protocol} {service.port} ".encode() + packed16(service.vip)
    return int.from_bytes(hashlib.sha256(name).digest()[:8], "big")


class ServiceMap:
    """Holds this host's services, and builds the translations of the peers' services.

    Most peers have the same services. Equal parts and equal lists therefore exist only once, for
    as long as some member has them.

    Attributes:
        services: maps each slot to its service.
        slot_count: one more than the highest slot.
        generation: counts the changes of `services`.
    """

    def __init__(self, services: Mapping[int, Service]) -> None:
        self.generation = 0
        self.change(services)

    def change(self, services: Mapping[int, Service]) -> None:
        """Replaces the services after a reload, and starts a new generation."""
        self.services = dict(services)
        self._slots = {service: slot for slot, service in services.items()}
        self.slot_count = max(services, default=-1) + 1
        self._parts = WeakValueDictionary[Entries, ListPart]()
        self._lists = WeakValueDictionary[frozenset[ListPart], ServiceList]()
        self.generation += 1

    def ids(self) -> bytes:
        """Returns each slot's `service_id`, as an array of native u64 for the codec's digests."""
        row = array("Q", [0]) * self.slot_count
        for slot, service in self.services.items():
            row[slot] = service_id(service)
        return row.tobytes()

    def parts(self, max_services: int) -> list[Services]:
        """Returns the sections that announce the services: one per datagram, and at least one.

        Args:
            max_services: the number of services that fit into a datagram.
        """
        rows = tuple(self.services.items())
        return [
            Services(self.generation, rows[start : start + max_services])
            for start in range(0, max(len(rows), 1), max_services)
        ]

    def translate(self, parts: Iterable[Entries]) -> ServiceList:
        """Returns the list of a peer that has sent these parts."""
        return reduce(self.merge, parts, ServiceList())

    def merge(self, known: ServiceList, entries: Entries) -> ServiceList:
        """Returns a peer's list with one part added.

        The result is `known` itself if the part has no new index, or would exceed `SERVICES_MAX`.
        """
        if (part := self._parts.get(entries)) is None:
            part = self._parts[entries] = ListPart(entries, self._slots, self.services)
        indexes = known.indexes | part.indexes
        if indexes == known.indexes or indexes.bit_count() > SERVICES_MAX:
            return known
        merged = known.with_part(part)
        return self._lists.setdefault(merged.parts, merged)
