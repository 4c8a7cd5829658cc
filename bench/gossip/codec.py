# SPDX-License-Identifier: BSD-2-Clause
"""Measures the record codec alone on one core: applying full sections and encoding full batches."""

from __future__ import annotations

import struct
import time
from collections.abc import Callable, Iterator
from typing import Final

from bench.gossip.figures import Effort, Row, row
from bench.harness import machine
from pyxdp_gossip._native import OwnershipLog, OwnerStates, SessionTable, buckets_for
from pyxdp_gossip.event_records import EVENT, EventKind, EventRecord
from pyxdp_gossip.gossip.wire.codec import CAPACITY_MAX, SECTION

OWN, PEER = 1, 2
OPEN4, CLOSE4 = 0x10, 0x11  # XG_SECTION_OPEN4, XG_SECTION_CLOSE4
RECORD_BYTES: Final = 8
RECORDS_PER_DATAGRAM: Final = (CAPACITY_MAX.batch - SECTION.size) // RECORD_BYTES
PORTS: Final = [struct.pack("!HH", port, 0) for port in range(1024, 51024)]
# The maximum number of full batches in one sample. They hold 332,000 records, and applying them
# takes tens of milliseconds.
BATCHES: Final = 2000
FIRST_CLIENT: Final = 10 << 24
TRANSLATION: Final = bytes(2)  # Maps the peer's service slot 0 to the local slot 0.
SERVICE_ID: Final = bytes(8)
APPLY_TARGETS: Final = {1_000_000: "10 M/s", 10_000_000: "5 M/s"}
MILLION: Final = 1e6


def open_bodies(first: int) -> Iterator[bytes]:
    """Yields chunks of records for 50,000 distinct sessions each, starting at chunk `first`."""
    chunk = first
    while True:
        client = (FIRST_CLIENT + chunk).to_bytes(4, "big")
        yield b"".join(map(client.__add__, PORTS))
        chunk += 1


def bodies_of(first: int, sessions: int) -> bytes:
    """Returns the records for `sessions` sessions, starting at chunk `first` of `open_bodies`."""
    parts = []
    chunks = open_bodies(first)
    for _ in range(-(-sessions // len(PORTS))):
        parts.append(next(chunks))
    return b"".join(parts)[: sessions * RECORD_BYTES]


def split_into_sections(body: bytes) -> list[bytes]:
    """Splits records into the bodies of full sections, and discards the remainder."""
    step = RECORDS_PER_DATAGRAM * RECORD_BYTES
    return [body[at : at + step] for at in range(0, len(body) - step + 1, step)]


def new_log(sessions: int) -> tuple[OwnershipLog, SessionTable]:
    """Creates an ownership log, and a table that is sized for `sessions` IPv4 sessions.

    The hosts OWN and PEER are active.
    """
    owners = OwnerStates()
    owners.activate(OWN)
    owners.activate(PEER)
    table4 = SessionTable(4, buckets_for(sessions), owners)
    log = OwnershipLog(table4, SessionTable(6, 2, owners), OWN)
    log.set_services(SERVICE_ID)
    for host in (OWN, PEER):
        log.begin_owner(host, host)  # Maintain digests, as an agent does.
    return log, table4


class Applier:
    """Applies a peer's log to a table, and tracks the log position."""

    def __init__(self, log: OwnershipLog) -> None:
        self._log = log
        self._position = 0

    def apply(self, kind: int, bodies: list[bytes]) -> float:
        """Applies the bodies and returns the seconds taken. Every record must change the table."""
        apply, position = self._log.apply, self._position
        begin = time.perf_counter()
        results = [
            apply(PEER, kind, body, TRANSLATION, clock=number, position=number, now_ms=1)
            for number, body in enumerate(bodies, position + 1)
        ]
        taken = time.perf_counter() - begin
        self._position += len(bodies)
        applied = sum(result.applied for result in results)
        if applied != sum(map(len, bodies)) // RECORD_BYTES:
            raise RuntimeError(f"only {applied} records were applied")
        return taken


def apply_row(sessions: int, repeats: int) -> Row:
    """Measures how fast full datagrams of OPEN records enter a table with `sessions` entries."""
    batches = min(BATCHES, sessions // RECORDS_PER_DATAGRAM // 4)
    log, _table = new_log(sessions + batches * RECORDS_PER_DATAGRAM)
    applier = Applier(log)
    whole = bodies_of(0, sessions)
    step = 1_000_000 * RECORD_BYTES
    applier.apply(OPEN4, [whole[at : at + step] for at in range(0, len(whole), step)])
    fresh = split_into_sections(
        bodies_of(1 + sessions // len(PORTS), batches * RECORDS_PER_DATAGRAM)
    )
    closes: list[float] = []

    def opened() -> float:
        rate = batches * RECORDS_PER_DATAGRAM / applier.apply(OPEN4, fresh) / MILLION
        closes.append(batches * RECORDS_PER_DATAGRAM / applier.apply(CLOSE4, fresh) / MILLION)
        return rate

    spread = machine.repeat(opened, repeats)
    return row(
        "apply",
        spread["value"],
        "M records/s",
        APPLY_TARGETS.get(sessions, "10 M/s"),
        entries=sessions,
        **{key: spread[key] for key in machine.SPREAD},
        closes=round(sorted(closes)[len(closes) // 2], 2),
        records_a_section=RECORDS_PER_DATAGRAM,
    )


def events(sessions: int) -> bytes:
    """Builds OPEN events in the format that the kernel reports."""
    made = []
    for number in range(sessions):
        client = FIRST_CLIENT + number // len(PORTS)
        record = EventRecord(
            kind=EventKind.OPEN,
            family=4,
            slot=0,
            client_port=1024 + number % len(PORTS),
            host=0,
            seq=0,
            ack=0,
            address=client.to_bytes(4, "big").ljust(16, b"\0"),
            at=1,
        )
        made.append(record.pack())
    return b"".join(made)


def absorb_and_encode(batches: list[bytes]) -> float:
    """Returns the seconds taken to encode events into full batches, in a table sized for them."""
    log, _table = new_log(len(batches) * RECORDS_PER_DATAGRAM)
    begin = time.perf_counter()
    for number, records in enumerate(batches, 1):
        log.absorb(records, clock=number, position=number, now_ms=1)
        log.encode(CAPACITY_MAX.batch)
    taken = time.perf_counter() - begin
    if log.pending:
        raise RuntimeError("a batch was not full")
    return taken


def snapshot_seconds(log: OwnershipLog, expected: int) -> float:
    """Returns the seconds taken to encode a whole snapshot, one datagram at a time."""
    cursor: int | None = 0
    size = 0
    begin = time.perf_counter()
    while cursor is not None:
        records, cursor = log.shard(4, cursor, CAPACITY_MAX.snapshot)
        size += max(0, len(records) - SECTION.size)
    taken = time.perf_counter() - begin
    if size != expected * RECORD_BYTES:
        raise RuntimeError(f"a shard of {expected} sessions has {size} bytes of records")
    return taken


def encode_rows(sessions: int, repeats: int) -> list[Row]:
    """Measures both encodings of a host's own sessions: log batches and a snapshot."""
    count = sessions // RECORDS_PER_DATAGRAM
    records = events(count * RECORDS_PER_DATAGRAM)
    step = RECORDS_PER_DATAGRAM * EVENT.size
    batches = [records[at : at + step] for at in range(0, len(records), step)]
    full, _table = new_log(count * RECORDS_PER_DATAGRAM)
    for number, part in enumerate(batches, 1):
        full.absorb(part, clock=number, position=number, now_ms=1)
        full.encode(CAPACITY_MAX.batch)

    def rate(seconds: Callable[[], float]) -> Callable[[], float]:
        return lambda: count * RECORDS_PER_DATAGRAM / seconds() / MILLION

    cases: tuple[tuple[dict[str, str], Callable[[], float]], ...] = (
        ({}, rate(lambda: absorb_and_encode(batches))),
        ({"case": "shard"}, rate(lambda: snapshot_seconds(full, count * RECORDS_PER_DATAGRAM))),
    )
    rows = []
    for labels, measure in cases:
        spread = machine.repeat(measure, repeats)
        more = {key: spread[key] for key in machine.SPREAD}
        rows.append(
            row(
                "encode",
                spread["value"],
                "M records/s",
                "10 M/s",
                entries=count * RECORDS_PER_DATAGRAM,
                **more,
                **labels,
            )
        )
    return rows


def apply(effort: Effort, _seed: int) -> list[Row]:
    """Returns a row for each table size."""
    return [apply_row(sessions, effort.repeats) for sessions in effort.tables]


def encode(effort: Effort, _seed: int) -> list[Row]:
    """Returns the rows for encoding batches and snapshots."""
    return encode_rows(min(effort.tables), effort.repeats)
