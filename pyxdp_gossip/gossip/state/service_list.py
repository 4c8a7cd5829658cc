# SPDX-License-Identifier: BSD-2-Clause
"""Defines a peer's list of services, which all peers with an equal list share."""

from __future__ import annotations

from array import array
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from itertools import count, repeat
from weakref import WeakValueDictionary

from pyxdp_gossip.event_records import NO_SLOT
from pyxdp_gossip.session import Service

_UNKNOWN = array("H", [NO_SLOT]).tobytes()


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
        entries: tuple[tuple[int, Service], ...],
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
