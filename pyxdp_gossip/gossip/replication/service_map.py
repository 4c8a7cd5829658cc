# SPDX-License-Identifier: BSD-2-Clause
"""Translates a peer's service indexes to this host's slots."""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Iterable, Mapping

from pyxdp_gossip.config.config import SERVICES_MAX
from pyxdp_gossip.event_records import NO_SLOT
from pyxdp_gossip.gossip.wire.messages import Services
from pyxdp_gossip.session import Service, packed16


def build_row(slot: int) -> bytes:
    """Returns a translation table with a single entry, which maps service index 0 to `slot`."""
    return array("H", [slot]).tobytes()


def slot_of(translation: bytes, index: int) -> int:
    """Returns the local slot for a peer's service index, or `NO_SLOT` for an unknown index."""
    row = memoryview(translation).cast("H")
    return row[index] if index < len(row) else NO_SLOT


def serves(translation: bytes, slot: int) -> bool:
    """Returns whether a peer has the service that is in this host's `slot`.

    `translation` is the peer's table from `ServiceMap.translate`.
    """
    return slot in memoryview(translation).cast("H")


def count_known(translation: bytes) -> int:
    """Returns how many of a peer's services this host has too."""
    row = array("H", translation)
    return len(row) - row.count(NO_SLOT)


def service_id(service: Service) -> int:
    """Returns a 64-bit id for a service, which is the same on all hosts."""
    name = f"{service.protocol} {service.port} ".encode() + packed16(service.vip)
    return int.from_bytes(hashlib.sha256(name).digest()[:8], "big")


class ServiceMap:
    """Holds this host's services, and builds the translations of the peers' services.

    Attributes:
        services: maps each slot to its service.
        generation: counts the changes of `services`.
    """

    def __init__(self, services: Mapping[int, Service]) -> None:
        self.generation = 0
        self.change(services)

    def change(self, services: Mapping[int, Service]) -> None:
        """Replaces the services after a reload, and starts a new generation."""
        self.services = dict(services)
        self._slots = {service: slot for slot, service in services.items()}
        self.generation += 1

    def ids(self) -> bytes:
        """Returns each slot's `service_id`, as an array of native u64 for the codec's digests."""
        row = array("Q", [0]) * (max(self.services, default=-1) + 1)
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

    def translate(self, theirs: Mapping[int, Service], earlier: bytes = b"") -> bytes:
        """Returns a translation: an array of native u16 that maps a peer's indexes to local slots.

        A service that this host lacks maps to `NO_SLOT`.

        Args:
            theirs: maps each of the peer's indexes to its service.
            earlier: a translation of the peer's other services, to which these are added.
        """
        row = array("H", earlier)
        row += array("H", [NO_SLOT]) * (max(theirs, default=-1) + 1 - len(row))
        for index, service in theirs.items():
            row[index] = self._slots.get(service, NO_SLOT)
        return row.tobytes()

    def merge(
        self, known: Mapping[int, Service], entries: Iterable[tuple[int, Service]]
    ) -> dict[int, Service]:
        """Returns a peer's services with `entries` added, up to `SERVICES_MAX` services."""
        merged = dict(known)
        for index, service in entries:
            if index in merged or len(merged) < SERVICES_MAX:
                merged[index] = service
        return merged
