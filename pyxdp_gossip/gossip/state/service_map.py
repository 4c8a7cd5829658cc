# SPDX-License-Identifier: BSD-2-Clause
"""Translates a peer's service indexes to this host's slots."""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property, reduce
from itertools import count, repeat
from weakref import WeakValueDictionary

from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.config.config import SERVICES_MAX
from pyxdp_gossip.event_records import NO_SLOT
from pyxdp_gossip.gossip.wire.messages import Services
from pyxdp_gossip.session import Service

Entries = tuple[tuple[int, Service], ...]
_UNKNOWN = array("H", [NO_SLOT]).tobytes()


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


class ListPart:
    """The services of one datagram, translated to this host's slots.

    Args:
        entries: pairs of the peer's index and a service.
        slots, local: map each of this host's services to its slot, and back.

    Attributes:
        indexes: has a bit for each of the peer's indexes.
        runs: the slots of consecutive indexes, each with its offset in a translation, in bytes.
    """

    def __init__(
        self,
        entries: Entries,
        slots: Mapping[Service, int],
        local: Mapping[int, Service],
    ) -> None:
        theirs = dict(entries)
        found = {index: slots.get(service, NO_SLOT) for index, service in theirs.items()}
        self.entries = entries
        self.indexes = sum(1 << index for index in found)
        self.are_all_known = NO_SLOT not in found.values()
        # Sets compare identical objects in native code, so this host's own objects are preferred.
        self.services = frozenset(local.get(slot, theirs[index]) for index, slot in found.items())
        self.runs: list[tuple[int, bytearray]] = []
        for index, slot in sorted(found.items()):
            if index - 1 not in found:
                self.runs.append((index * len(_UNKNOWN), bytearray()))
            self.runs[-1][1].extend(array("H", [slot]).tobytes())


@dataclass(eq=False)
class ServiceList:
    """The parts of a list that have arrived. It never changes, so derived values are shared too.

    Attributes:
        indexes: has a bit for each of the peer's indexes.
        translation: an array of native u16 that maps the peer's indexes to local slots. A service
            that this host lacks maps to `NO_SLOT`.
        are_all_known: whether this host has all of the services too.
    """

    parts: frozenset[ListPart] = frozenset()
    indexes: int = field(default=0, repr=False)
    translation: bytes = b""
    are_all_known: bool = True
    _last_states: tuple[bytes, bytes] | None = None

    def with_part(self, part: ListPart) -> ServiceList:
        """Returns a list that also has this part."""
        indexes, row = self.indexes | part.indexes, bytearray(self.translation)
        row += _UNKNOWN * (indexes.bit_length() - self.indexes.bit_length())
        for at, slots in part.runs:
            row[at : at + len(slots)] = slots
        are_all_known = self.are_all_known and part.are_all_known
        return ServiceList(self.parts | {part}, indexes, bytes(row), are_all_known)

    @cached_property
    def services(self) -> frozenset[Service]:
        """All of the peer's services."""
        return frozenset[Service]().union(*(part.services for part in self.parts))

    @cached_property
    def slots(self) -> frozenset[int]:
        """The local slots of the services that both hosts have."""
        return frozenset(array("H", self.translation)) - {NO_SLOT}

    def slots_of(self, indexes: frozenset[int]) -> frozenset[int]:
        """Returns the local slots for some of the peer's indexes."""
        if (slots := self._subsets.get(indexes)) is None:
            row = array("H", self.translation)
            listed = filter(range(len(row)).__contains__, indexes)
            slots = self._subsets[indexes] = frozenset(map(row.__getitem__, listed)) - {NO_SLOT}
        return slots

    def by_slot(self, states: bytes) -> bytes:
        """Reorders one byte per index to one per local slot, with 0 where the peer has none."""
        if self._last_states is None or self._last_states[0] != states:
            padded = states.ljust(self.indexes.bit_length(), b"\0") + b"\0"
            self._last_states = states, bytes(map(padded.__getitem__, self._index_by_slot))
        return self._last_states[1]

    @cached_property
    def _subsets(self) -> WeakValueDictionary[frozenset[int], frozenset[int]]:
        """The results of `slots_of` that some member still has."""
        return WeakValueDictionary()

    @cached_property
    def _index_by_slot(self) -> array[int]:
        """The inverse of `translation`, with -1 for a service that the peer lacks."""
        indexes = dict(zip(array("H", self.translation), count()))
        indexes.pop(NO_SLOT, None)
        return array("i", map(indexes.get, range(1 + max(indexes, default=-1)), repeat(-1)))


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
        self._ids: dict[int, int] = {}
        self.change(services)

    def change(self, services: Mapping[int, Service]) -> None:
        """Replaces the services after a reload, and starts a new generation."""
        self.services = dict(services)
        self._slots = {service: slot for slot, service in services.items()}
        self._ids.update((slot, service_id(service)) for slot, service in services.items())
        self.slot_count = max(services, default=-1) + 1
        self._parts = WeakValueDictionary[Entries, ListPart]()
        self._lists = WeakValueDictionary[frozenset[ListPart], ServiceList]()
        self.generation += 1

    def ids(self) -> bytes:
        """Returns each slot's `service_id`, as an array of native u64 for the codec's digests.

        A free slot keeps its last id, which is needed to take its entries out of the digests.
        """
        slots = range(max(self._ids, default=-1) + 1)
        return array("Q", map(self._ids.get, slots, repeat(0))).tobytes()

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
