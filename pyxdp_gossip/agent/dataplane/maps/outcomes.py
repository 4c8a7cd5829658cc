# SPDX-License-Identifier: BSD-2-Clause
"""Counts the connections that were kept or handed off, and the resets, for each service."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import islice
from typing import Final

from pyxdp_gossip._native import EventStruct, increment
from pyxdp_gossip._native.structs import codec_of, offset_of
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.event_records import each_record
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.session import Service

_ROW: Final = codec_of("xg_outcomes", "kept", "resets", "agent_resets", "handed_off", "taken")
_KEY: Final = codec_of("xg_strayed_key", "address", "port_be", "slot", "family")
# The length of a row and the places of its counts, in 64-bit words.
FIELDS: Final = _ROW.size // 8
RESETS, AGENT_RESETS, HANDED_OFF = (
    offset_of("xg_outcomes", name) // 8 for name in ("resets", "agent_resets", "handed_off")
)


@dataclass(frozen=True, slots=True)
class Outcomes:
    """The outcome counters of one service on this host.

    Attributes:
        connections_kept: Connections of this host whose packets other hosts have forwarded.
        vip_resets: TCP resets that the kernel or the agent sent with the service as their source.
        connections_handed_off: Connections that this host has sent to a taker, and that opened.
        connections_taken: Connections that other hosts have handed to this host, and that opened.
    """

    connections_kept: int
    vip_resets: int
    connections_handed_off: int = 0
    connections_taken: int = 0


def read_outcomes(rows: memoryview, slots: Mapping[int, Service]) -> dict[Service, Outcomes]:
    """Reads the outcome counters of all services.

    Args:
        rows: An array of `struct xg_outcomes`, indexed by slot.
        slots: Maps each slot to its service.
    """
    found = {}
    for slot, service in slots.items():
        kept, resets, agent_resets, *hand_offs = _ROW.unpack_from(rows, slot * _ROW.size)
        found[service] = Outcomes(kept, resets + agent_resets, *hand_offs)
    return found


class OutcomeCounter:
    """Counts the outcomes that only the agent sees, and reads those that the BPF programs count.

    Args:
        outcomes, refusals, strayed: The maps with these names.
    """

    def __init__(self, outcomes: BpfMap, refusals: BpfMap, strayed: BpfMap) -> None:
        self.rows = memoryview(outcomes.memory())
        self._counts = self.rows.cast("Q")
        self._refused_at = memoryview(refusals.memory()).cast("Q")
        self._strayed = strayed

    def kernel_resets(self, slot: int) -> int:
        """Returns the number of resets that this host's kernel has sent for a service."""
        return self._counts[FIELDS * slot + RESETS]

    def refused_at(self, slot: int) -> int:
        """Returns when a client's SYN last found no listener, in ns of CLOCK_MONOTONIC, or 0."""
        return self._refused_at[slot]

    def count_agent_reset(self, slot: int) -> None:
        """Counts a reset that the agent itself has sent."""
        increment(self._counts, FIELDS * slot + AGENT_RESETS)

    def agent_resets(self, slot: int) -> int:
        """Returns how many resets the agent itself has sent for a service's ownerless sessions."""
        return self._counts[FIELDS * slot + AGENT_RESETS]

    def handed_off(self, slot: int) -> int:
        """Returns how many of a service's connections this host has handed off successfully."""
        return self._counts[FIELDS * slot + HANDED_OFF]

    def clear(self, slot: int) -> None:
        """Sets a slot's counts to zero."""
        self.rows[slot * _ROW.size : (slot + 1) * _ROW.size] = bytes(_ROW.size)

    def drop_marks(self, slots: Collection[int]) -> None:
        """Removes the sessions of removed services from the map `strayed`.

        That map marks the local sessions whose packets other hosts have forwarded. The programs no
        longer see a removed service's sessions close, so they would never remove these marks.
        """
        for key in list(self._strayed.each_key()) if slots else ():
            if _KEY.unpack(key)[2] in slots:
                self._strayed.delete(key)

    def forwarded_here(self, limit: int) -> Iterator[tuple[int, Address, int]]:
        """Yields (slot, client, port) for up to `limit` sessions that other hosts forward here."""
        for key in islice(self._strayed.each_key(), limit):
            address, port, slot, family = _KEY.unpack(key)
            client = ip_address(address[:4] if family == 4 else address)
            yield slot, client, int.from_bytes(port, "big")

    def with_strays(self, records: bytes) -> list[bytes]:
        """Returns the `struct xg_event` records whose sessions other hosts have forwarded here."""
        return [
            record
            for record in each_record(records)
            if self._strayed.lookup(_key_of(EventStruct.unpack(record))) is not None
        ]

    def unmark_closed(self, records: bytes) -> None:
        """Removes closed sessions from the map `strayed`.

        The sockops program normally does this. But it does not see the close of a UDP session, of a
        session behind NAT, or of a socket that existed before the program was attached.

        Args:
            records: The closed sessions, as an array of `struct xg_event`.
        """
        # If the map is empty, return early, which saves one system call for each closed session.
        if next(self._strayed.each_key(), None) is None:
            return
        for event in EventStruct.iter_unpack(records):
            self._strayed.delete(_key_of(event))


def _key_of(event: EventStruct) -> bytes:
    return _KEY.pack(event.address, event.client_port.to_bytes(2, "big"), event.slot, event.family)
