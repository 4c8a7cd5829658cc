# SPDX-License-Identifier: BSD-2-Clause
"""Provides one host's tables and log, and decodes the records that it writes."""

from __future__ import annotations

import struct
from array import array

from pyxdp_gossip import _native
from pyxdp_gossip._native import ApplyResult, OwnershipLog, SessionTable

OPEN, CLOSE, CLOSE_LINGER, CLAIM, MISS = 1, 2, 3, 4, 5
KINDS = {(OPEN, 4): 0x10, (CLOSE, 4): 0x11, (CLOSE_LINGER, 4): 0x12,
         (OPEN, 6): 0x18, (CLOSE, 6): 0x19, (CLOSE_LINGER, 6): 0x1A}  # fmt: skip
MEANINGS = {kind: meaning for meaning, kind in KINDS.items()}
SECTION_ORDER = [0x11, 0x12, 0x19, 0x1A, 0x10, 0x18]
SAME_SLOTS = array("H", range(16))
Session = tuple[bytes, int, int]  # client address, client port, service index
Record = tuple[int, Session]  # OPEN, CLOSE or CLOSE_LINGER


class Host:
    """One host's tables and log. All host ids up to 9 are active."""

    def __init__(self, host_id: int, buckets: int = 256) -> None:
        self.owners = _native.OwnerStates()
        for host in range(10):
            self.owners.activate(host)
        self.table4 = SessionTable(4, buckets, self.owners)
        self.table6 = SessionTable(6, buckets, self.owners)
        self.log = OwnershipLog(self.table4, self.table6, host_id)

    def absorb(self, *records: Record, clock: int = 1, position: int = 1, now_ms: int = 0) -> int:
        events = b"".join(event(*record) for record in records)
        return self.log.absorb(events, clock=clock, position=position, now_ms=now_ms)

    def flush(self, budget: int = 65536) -> list[Record]:
        return decode(self.log.encode(budget))

    def receive(
        self, sender: int, record: Record, *, clock: int = 1, position: int = 1, now_ms: int = 0
    ) -> ApplyResult:
        meaning, (address, port, index) = record
        family = 4 if len(address) == 4 else 6
        body = address + struct.pack(">HH", port, index)
        return self.log.apply(sender, KINDS[meaning, family], body, SAME_SLOTS,
                              clock=clock, position=position, now_ms=now_ms)  # fmt: skip

    def receive_sections(self, sender: int, sections: bytes, clock: int, position: int) -> None:
        for kind, body in split(sections):
            self.log.apply(sender, kind, body, SAME_SLOTS,
                           clock=clock, position=position, now_ms=0)  # fmt: skip

    def entry(self, session: Session) -> _native.Entry | None:
        address, port, slot = session
        if len(address) == 4:
            return self.table4.get(_native.pack_key4(address, port, slot))
        return self.table6.get(_native.pack_key6(address, port, slot))

    def owner(self, session: Session) -> int | None:
        entry = self.entry(session)
        return entry.owner if entry else None


def event(kind: int, session: Session) -> bytes:
    """Packs a `struct xg_event` as xg_types.h describes it."""
    address, port, slot = session
    return struct.pack("<BBH2sHII16sQ", kind, 4 if len(address) == 4 else 6, slot,
                       struct.pack(">H", port), 0, 0, 0, address, 0)  # fmt: skip


def split(data: bytes) -> list[tuple[int, bytes]]:
    sections = []
    while data:
        kind, flags, length = struct.unpack_from(">BBH", data)
        assert (flags, len(data) >= 4 + length) == (0, True)
        sections.append((kind, data[4 : 4 + length]))
        data = data[4 + length :]
    return sections


def decode(data: bytes) -> list[Record]:
    """Decodes sections into records, in their order on the wire."""
    sections = split(data)
    order = [SECTION_ORDER.index(kind) for kind, _ in sections]
    assert order == sorted(set(order))
    records = []
    for kind, body in sections:
        meaning, family = MEANINGS[kind]
        size = 8 if family == 4 else 20
        assert body
        assert len(body) % size == 0
        for at in range(0, len(body), size):
            port, index = struct.unpack_from(">HH", body, at + size - 4)
            records.append((meaning, (body[at : at + size - 4], port, index)))
    return records
