# SPDX-License-Identifier: BSD-2-Clause
"""Reads the ring of packet events, and passes each kind to the part that handles it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.settings import EVENTS_PER_READ
from pyxdp_gossip.agent.network.echoes import Echoes
from pyxdp_gossip.agent.network.probes import InboundPaths
from pyxdp_gossip.agent.reset.scheduler import TickleScheduler
from pyxdp_gossip.event_records import EVENT, EventKind, each_record
from pyxdp_gossip.gossip.events import IncomingEvent, Misdirected, Misses, PathProbes

RECORD: Final = EVENT.size
# The most reads of the packet event ring in one iteration of the event loop. They are enough to
# empty a full ring of 21,800 records.
READS_MAX: Final = 8


class PacketEvents:
    """The reader of the XDP program's events.

    Args:
        tickles: receives the clients of lost sessions.
        echoes: receives the path probes and their echoes.
        inbound: also receives the path probes.
    """

    def __init__(
        self, dataplane: Dataplane, tickles: TickleScheduler, echoes: Echoes, inbound: InboundPaths
    ) -> None:
        self._dataplane, self._tickles = dataplane, tickles
        self._echoes, self._inbound = echoes, inbound

    def read(self) -> dict[int, bytes]:
        """Returns the pending records, by their kind."""
        by_kind: dict[int, list[bytes]] = {}
        for _ in range(READS_MAX):
            records = self._dataplane.packet_events.read(EVENTS_PER_READ)
            kinds = records[::RECORD]
            # Usually all records have the same kind: they are claims of new sessions.
            if kinds and kinds.count(kinds[:1]) == len(kinds):
                by_kind.setdefault(kinds[0], []).append(records)
            else:
                for record in each_record(records):
                    by_kind.setdefault(record[0], []).append(record)
            if len(records) < EVENTS_PER_READ * RECORD:
                break
        return {kind: b"".join(records) for kind, records in by_kind.items()}

    def route(self, by_kind: dict[int, bytes], now: int) -> Iterator[IncomingEvent]:
        """Handles the records other than claims, and yields the events for the gossip core."""
        if EventKind.MISS in by_kind:
            yield Misses(by_kind[EventKind.MISS])
        for kind in (EventKind.RETRANSMIT, EventKind.RETRANSMIT_REMOTE):
            if kind in by_kind:
                yield Misses(by_kind[kind], are_repeated=True)
        if EventKind.LOST_CLIENT in by_kind:
            self._tickles.on_lost_clients(by_kind[EventKind.LOST_CLIENT], now)
        if EventKind.MISDIRECTED in by_kind:
            yield Misdirected(by_kind[EventKind.MISDIRECTED])
        if EventKind.ECHO in by_kind:
            self._echoes.on_echoes(by_kind[EventKind.ECHO])
        if EventKind.PATH in by_kind:
            self._echoes.on_path_probes(by_kind[EventKind.PATH], now)
            self._inbound.on_path_probes(by_kind[EventKind.PATH], now)
            yield PathProbes(by_kind[EventKind.PATH])
