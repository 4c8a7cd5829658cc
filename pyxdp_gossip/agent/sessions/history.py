# SPDX-License-Identifier: BSD-2-Clause
"""Records this host's anomalies in its history file, and queries all hosts about a client."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip._native import EventRing
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.dataplane.settings import EVENTS_PER_READ
from pyxdp_gossip.agent.history import store
from pyxdp_gossip.agent.history.json_view import anomaly_dict
from pyxdp_gossip.agent.history.rehash import RehashDetector
from pyxdp_gossip.agent.log.adapter import ErrorThrottle
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import EVENT, EventKind, unpack_records
from pyxdp_gossip.gossip.events import (
    HistoryFound,
    HistoryQueryReceived,
    HistoryReplyReceived,
    HistoryWanted,
    MemberChanged,
)
from pyxdp_gossip.gossip.membership.reports import EVENTS_MAX
from pyxdp_gossip.gossip.wire.messages import History, HistoryQuery
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S

# The most reads of the anomaly ring in one call of `write`. They are enough to empty a full ring.
READS_MAX: Final = 8
PENDING_MAX: Final = 32  # the number of history queries for which replies are still accepted


@dataclass(slots=True)
class PendingHistoryQuery:
    """A history query to all hosts, with the replies received so far.

    Attributes:
        missing: the hosts whose reply is missing or incomplete.
        is_answered: is set when all replies are complete.
    """

    query: HistoryQuery
    missing: set[int]
    parts: dict[int, dict[int, History]] = field(default_factory=dict)
    is_answered: threading.Event = field(default_factory=threading.Event)

    def add_reply(self, reply: HistoryReplyReceived) -> None:
        """Stores one part of a host's reply. A duplicate part is harmless."""
        parts = self.parts.setdefault(reply.host, {})
        parts[reply.answer.part] = reply.answer
        if len(parts) == reply.answer.parts:
            self.missing.discard(reply.host)
        if not self.missing:
            self.is_answered.set()


class HistoryRecorder:
    """Writes the history file, and sends and answers history queries.

    All methods except `search` must run in the agent's thread. If the file cannot be written, the
    agent logs the error once, and tries again with the next records.

    Args:
        path: the history file.
        services: maps each slot to its service.
        ring: the ring in which the BPF programs report anomalies.
        notify_core: passes an event to the gossip core.
    """

    def __init__(
        self,
        path: Path,
        services: Mapping[int, Service],
        ring: EventRing,
        errors: ErrorThrottle,
        notify_core: Callable[[HistoryWanted | HistoryFound, int], None],
    ) -> None:
        self._path = path
        self._ring = ring
        self._errors = errors
        self.xdp_resets = 0  # The number of clients that the XDP program has reset.
        self._notify_core = notify_core
        self._rehashes = RehashDetector()
        self._gone: set[int] = set()
        self._numbers = count(time.time_ns() // NS_PER_S & 0xFFFFFF)
        self._pending: dict[int, PendingHistoryQuery] = {}
        self._services = services
        self._writer: store.HistoryWriter | None = None
        with errors.catch(HostError):
            self._writer = store.HistoryWriter(path, services)

    def close(self) -> None:
        """Writes the remaining anomalies, and closes the file without deleting it."""
        self.write(time.monotonic_ns())
        if self._writer:
            self._writer.close()

    # ---- writing ----

    def write(self, now: int) -> None:
        """Writes the anomalies that the BPF programs have reported since the last call."""
        for _ in range(READS_MAX):
            records = self._ring.read(EVENTS_PER_READ)
            if records:
                kinds = records[:: EVENT.size]
                self._rehashes.add(kinds.count(EventKind.STRAYED), now)
                self.xdp_resets += kinds.count(EventKind.RESET)
                self._append(records)
            if len(records) < EVENTS_PER_READ * EVENT.size:
                break
        if change := self._rehashes.poll(now):
            began_at, sessions = change
            at = store.tai_ns() - (now - began_at)
            self._append(store.event(EventKind.CHANGE, number=sessions, at=at))

    def _append(self, records: bytes) -> None:
        with self._errors.catch(HostError):
            self._writer = self._writer or store.HistoryWriter(self._path, self._services)
            self._writer.append(records)

    def record_resets(self, records: bytes) -> None:
        """Appends the agent's `struct xg_event` records of kind RESET, with the current time."""
        at = store.tai_ns()
        self._append(b"".join(record._replace(at=at).pack() for record in unpack_records(records)))

    def on_member_changed(self, event: MemberChanged) -> None:
        """Records that another host has died, left or returned."""
        if event.state.active == (event.host in self._gone):
            self._gone ^= {event.host}
            kind = EventKind.HOST_UP if event.state.active else EventKind.HOST_DOWN
            self._append(store.event(kind, host=event.host))

    def change_services(self, services: Mapping[int, Service]) -> None:
        """Sets the services to which the slots of later records refer."""
        self._services = services
        if self._writer:
            with self._errors.catch(HostError):
                self._writer.change_services(services)

    # ---- queries and replies ----

    def search(self, client: Address, port: int, since_ms: int) -> store.SearchResult:
        """Searches this host's history for a client. Any thread may call it.

        Raises:
            HostError: the file cannot be read.
        """
        return store.search(self._path, client, port, since_ms)

    def query(
        self, client: Address, port: int, since_ms: int, others: set[int], now: int
    ) -> PendingHistoryQuery:
        """Sends a history query to all hosts. The query is complete when all `others` reply."""
        query = HistoryQuery(next(self._numbers), port, since_ms, client)
        pending = self._pending[query.number] = PendingHistoryQuery(query, others)
        if not others:
            pending.is_answered.set()
        while len(self._pending) > PENDING_MAX:
            del self._pending[next(iter(self._pending))]
        self.resend(pending, now)
        return pending

    def resend(self, pending: PendingHistoryQuery, now: int) -> None:
        """Sends a query again, because datagrams can be lost."""
        self._notify_core(HistoryWanted(pending.query), now)

    def forget(self, pending: PendingHistoryQuery) -> None:
        """Stops accepting replies to a query."""
        self._pending.pop(pending.query.number, None)

    def on_reply(self, event: HistoryReplyReceived) -> None:
        """Adds a host's reply to its pending query."""
        if pending := self._pending.get(event.answer.number):
            pending.add_reply(event)

    def on_query(self, event: HistoryQueryReceived, now: int) -> None:
        """Answers another host's query. No reply is sent if the file cannot be read."""
        query = event.question
        self.write(now)
        try:
            found = store.search(
                self._path, query.client, query.client_port, query.since_ms, EVENTS_MAX
            )
        except HostError as error:
            self._errors.log_once(error)
            return
        self._notify_core(
            HistoryFound(event.address, query.number, found.begins_ms, found.events), now
        )


def as_json(own_host: int, own: store.SearchResult, pending: PendingHistoryQuery) -> dict[str, Any]:
    """Returns this host's history and the other hosts' replies, as JSON values.

    A host whose reply is missing or incomplete is listed under "mute". Any parts of its reply that
    did arrive are included.
    """
    found = {own_host: (own.begins_ms, own.events)}
    for host, parts in pending.parts.items():
        events = [event for part in sorted(parts) for event in parts[part].events]
        found[host] = (next(iter(parts.values())).begins_ms, events)
    return {
        "hosts": [
            {
                "host": host,
                "begins": begins_ms / 1000,
                "events": [anomaly_dict(event) for event in events],
            }
            for host, (begins_ms, events) in sorted(found.items())
        ],
        "mute": sorted(pending.missing),
    }
