# SPDX-License-Identifier: BSD-2-Clause
"""Looks up sessions for an application, and handles its claims and releases."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from ipaddress import ip_address
from itertools import chain, islice
from typing import Final, NamedTuple

from pyxdp_gossip._native import LINGER, SessionTable, client_keys, find_entries
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.sessions.claims import Claims, slot_of
from pyxdp_gossip.config.host import HOST_ID_MAX
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.event_records import (
    KEY_BYTES,
    EventKind,
    EventRecord,
    each_record,
    session_in,
    session_key,
)
from pyxdp_gossip.gossip import GossipCore
from pyxdp_gossip.gossip.events import FlushNow, SocketEvents
from pyxdp_gossip.session import UDP_SESSIONS_CACHED, Service, Session

# A listing releases the GIL after this many sessions, which take about a millisecond. Otherwise the
# agent's thread would wait for Python's switch interval of 5 ms after each of its system calls.
LISTING_BATCH: Final = 256


class Match(NamedTuple):
    """A session in the table, and the packed record with which its owner's kernel is queried."""

    session: Session
    owner: int
    is_closed: bool
    record: bytes


class SessionLookup:
    """Looks up, claims and releases sessions. Times are in ns of CLOCK_MONOTONIC.

    Args:
        host: this host's id.
        slots: maps each service to its slot; a reload may add services.
        tables: maps each IP version, 4 or 6, to its session table.
        core: receives the claims and releases that the tables do not show yet.
        claims: stores the claims that expire when they are idle.
        is_drained: returns whether a drain has ended the UDP sessions at a given time.
    """

    def __init__(
        self,
        host: int,
        slots: Mapping[Service, int],
        tables: Mapping[int, SessionTable],
        core: GossipCore,
        claims: Claims,
        is_drained: Callable[[int], bool],
    ) -> None:
        self._host = host
        self._slots = slots
        self._tables = tables
        self._core = core
        self._claims = claims
        self._is_drained = is_drained
        self._is_synced = False
        self._early: set[Session] = set()  # These claims wait for the end of the join.
        # Maps the id() of each claimed object to that object, its table, key and identifier.
        self._held: dict[int, tuple[Session, SessionTable, bytes, bytes]] = {}
        self._renewed: set[bytes] = set()

    def _record(self, session: Session, kind: EventKind, now: int) -> EventRecord:
        slot = self._slots.get(session.service)
        if slot is None:
            raise ConfigError(f"{session.service} is not a service of this host")
        return EventRecord(
            kind=kind,
            family=session.family,
            slot=slot,
            client_port=session.client_port,
            host=0,
            seq=0,
            ack=0,
            address=session.client.packed.ljust(16, b"\0"),
            at=now,
        )

    def owner(self, session: Session) -> int | None:
        """Returns the session's owner, or None if the session is not in the table or is unowned."""
        owner = self._owner(self._record(session, EventKind.OPEN, 0))
        return self._host if owner is None and session in self._early else owner

    def is_open_here(self, session: Session) -> bool:
        """Returns whether a connection counts as one of this host's open sessions."""
        if session.service not in self._slots:
            return False
        record = self._record(session, EventKind.OPEN, 0)
        entry = self._tables[record.family].get(record.key)
        return entry is not None and entry.owner == self._host and not entry.flags & LINGER

    def _owner(self, record: EventRecord) -> int | None:
        entry = self._tables[record.family].get(record.key)
        return None if entry is None or entry.owner > HOST_ID_MAX else entry.owner

    def find(self, client: Address, port: int | None) -> list[Match]:
        """Returns all of a client's sessions in the table. Any thread may call it.

        They are ordered by service, and then by port.

        Args:
            port: the client's port. With None, the whole table is read, without the GIL.
        """
        family, address = client.version, client.packed.ljust(16, b"\0")
        slots = dict(self._slots)  # The agent's thread may change them.
        services = {slot: each for each, slot in slots.items() if each.vip.version == family}
        table = self._tables[family]
        if port is None:
            keys = client_keys(table, client.packed)
        else:
            keys = b"".join(session_key(family, slot, port, address) for slot in services)
        found: dict[int, dict[int, Match]] = {slot: {} for slot in services}
        step = LISTING_BATCH * KEY_BYTES[family]
        for at in range(0, len(keys), step):
            if at:
                time.sleep(0)
            for slot, number, owner, flags in find_entries(table, keys[at : at + step]):
                if (to := services.get(slot)) and owner <= HOST_ID_MAX:
                    session = Session(client, number, to.vip, to.port, to.protocol)
                    record = EventRecord(EventKind.MISS, family, slot, number, 0, 0, 0, address, 0)
                    found[slot][number] = Match(session, owner, bool(flags & LINGER), record.pack())
        return [ports[number] for ports in found.values() for number in sorted(ports)]

    def claim(self, session: Session, now: int) -> None:
        """Claims a UDP session for this host. The claim expires if it is not renewed in time."""
        record = self._record(session, EventKind.OPEN, now)
        if not self._is_synced:
            self._early.add(session)
        if not self._is_synced or self._is_drained(now):
            return
        identifier = session_in(record.pack())
        self._claims.renew(identifier, now)
        if len(self._held) >= UDP_SESSIONS_CACHED:
            self._held.clear()
        self._held[id(session)] = session, self._tables[record.family], record.key, identifier
        if self._owner(record) != self._host:  # Otherwise the claim is already announced.
            self._core.handle_event(SocketEvents(record.pack()), now)
            # Announce the claim at once. Until the other hosts have it, they cannot find the owner
            # even by flooding, because this host's kernel does not recognize a UDP session that an
            # application has claimed.
            self._core.handle_event(FlushNow(), now)

    def renew(self, session: object) -> bool:
        """Renews the claim of this very object if it is still in force. Any thread may call it."""
        if held := self._held.get(id(session)):
            _, table, key, identifier = held
            if table._owner_of(key) == self._host:
                self._renewed.add(identifier)
                return True
        return False

    def on_synced(self, now: int) -> None:
        """Makes the claims that waited for the join, except for the sessions of other hosts.

        Their datagrams reached this host's server only because the tables were incomplete.
        """
        self._is_synced, early, self._early = True, self._early, set()
        for session in early:
            if session.service in self._slots and self.owner(session) in (None, self._host):
                self.claim(session, now)

    def release(self, session: Session, now: int) -> None:
        """Announces that one of this host's sessions has ended."""
        record = self._record(session, EventKind.CLOSE, now).pack()
        self._early.discard(session)
        self._renewed.discard(session_in(record))
        self._claims.drop(session_in(record))
        self._core.handle_event(SocketEvents(record), now)

    def release_idle(self, now: int) -> None:
        """Releases the claims that were not renewed in time, or all at the end of a drain."""
        for _ in range(len(self._renewed)):  # Other threads add to the set meanwhile.
            self._claims.renew(self._renewed.pop(), now)
        if idle := self._claims.expire(now, is_drained=self._is_drained(now)):
            self._core.handle_event(SocketEvents(idle), now)


class OwnSessions:
    """A listing of this host's sessions, to be read once, outside the agent's thread.

    Args:
        slots: maps each service to its slot. Sessions in any other slot are left out.
        sockets: the result of `read_sockets`.
        others: the sessions without a socket of their own, as identifiers from `session_in`.
    """

    def __init__(
        self, slots: Mapping[Service, int], sockets: Iterable[bytes], others: Iterable[bytes]
    ) -> None:
        self._services = {slot: service for service, slot in slots.items()}
        records = chain.from_iterable(map(each_record, sockets))
        self._identifiers = chain(map(session_in, records), others)

    def select(
        self,
        client: Address | None = None,
        port: int | None = None,
        service: Service | None = None,
        limit: int = sys.maxsize,
    ) -> tuple[int, list[Session]]:
        """Returns the number of matching sessions, and the first `limit` of them.

        None matches any client, any port of the client, or any service.
        """
        count = 0
        sessions: list[Session] = []
        for batch in self._matching(client, port, service):
            count += len(batch)
            sessions += map(self._session, batch[: limit - len(sessions)])
            time.sleep(0)
        return count, sessions

    def _matching(
        self, client: Address | None, port: int | None, service: Service | None
    ) -> Iterator[list[bytes]]:
        heads = {
            bytes([known.vip.version]) + slot.to_bytes(2, sys.byteorder)
            for slot, known in self._services.items()
            if service in (None, known) and (client is None or client.version == known.vip.version)
        }
        tail = b""
        if client is not None:
            tail = (b"" if port is None else port.to_bytes(2)) + client.packed.ljust(16, b"\0")
        while batch := list(islice(self._identifiers, LISTING_BATCH)):
            yield [packed for packed in batch if packed.endswith(tail) and packed[:3] in heads]

    def _session(self, packed: bytes) -> Session:
        to = self._services[slot_of(packed)]
        client = ip_address(packed[5:] if packed[0] == 6 else packed[5:9])
        return Session(client, int.from_bytes(packed[3:5]), to.vip, to.port, to.protocol)
