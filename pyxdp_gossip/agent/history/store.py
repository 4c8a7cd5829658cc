# SPDX-License-Identifier: BSD-2-Clause
"""Stores the anomaly records of the BPF programs in files of bounded size, and searches them.

There are two files. When the newer file reaches FILE_BYTES, it replaces the older file. Each file
starts with a line of JSON that maps slots to services, followed by raw `struct xg_event` records.
The writer appends records without parsing them, and the reader holds only one chunk in memory.
When the services change, the newer file is replaced by a copy that uses the new slots.
"""

from __future__ import annotations

import json
import os
import sys
import time
from array import array
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv6Address, ip_address
from itertools import count, islice
from pathlib import Path
from typing import Any, BinaryIO, Final, Literal

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import EVENT, EventKind, EventRecord
from pyxdp_gossip.gossip.wire.messages import Anomaly
from pyxdp_gossip.linux.descriptors.folders import make_folder
from pyxdp_gossip.session import PROTOCOL_NUMBERS, Service
from pyxdp_gossip.units import NS_PER_MS

# The maximum size of each of the two files, which is enough for 52,000 events.
FILE_BYTES: Final = 2 << 20
CHUNK_BYTES: Final = 1600 * EVENT.size
HEADER_BYTES_MAX: Final = 1 << 20  # The size limit for the header line, which lists the services.
# A search reads no more of a file than this, which only a damaged file exceeds.
CHUNKS_MAX: Final = 2 * FILE_BYTES // CHUNK_BYTES
NO_ADDRESS: Final = IPv6Address(0)
# The most events that one search returns. The limit is high, because a bug report searches for the
# events of all clients.
EVENTS_MAX: Final = 20_000
NO_SESSION_ADDRESS: Final = bytes(16)  # The address in an event that is not tied to a session.
ADDRESS_OFFSET: Final = 16  # The offset of the address in struct xg_event.
PORT_BYTES: Final = slice(4, 6)  # The client's port in struct xg_event.
TIME_BYTES: Final = slice(32, 40)
SLOTS: Final = slice(1, None, EVENT.size // 2)  # The records' slots, among their 16-bit words.
# Removed services are numbered from here, above the slots that the programs use (XG_SERVICES).
FIRST_REMOVED_SLOT: Final = 4096


def tai_ns() -> int:
    """Reads CLOCK_TAI, the clock of the records' timestamps.

    CLOCK_TAI is the only clock available to BPF programs that does not restart at a reboot.
    """
    return time.clock_gettime_ns(time.CLOCK_TAI)


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The result of a search in one host's history.

    Attributes:
        begins_ms: The time at which the history starts, in ms since 1970.
        events: The matching anomalies, oldest first.
    """

    begins_ms: int
    events: list[Anomaly]


class HistoryWriter:
    """Appends records to the history file. A file must have at most one writer.

    Args:
        path: The path of the newer file. The older file has the additional suffix `.old`.
        services: Maps each service slot in the records to its service.

    Raises:
        HostError: The file cannot be written.
    """

    def __init__(self, path: Path, services: Mapping[int, Service]) -> None:
        self._path = path
        self._services = _service_rows(services)
        self._fd = -1
        self._size = 0
        with self._closing_on_error():
            self._open()

    @contextmanager
    def _closing_on_error(self) -> Iterator[None]:
        """Closes the file after an error, so that the next `append` checks it and marks the gap."""
        with _as_host_error(self._path):
            try:
                yield
            except OSError:
                self.close()
                raise

    def _open(self) -> None:
        """Appends to the existing file after marking the gap, or else starts a new file."""
        self.close()
        before = None
        with suppress(FileNotFoundError), self._path.open("rb") as file:
            before = _read_head(file)
        if before is None:
            self._rotate()
            return
        self._fd = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
        status = os.fstat(self._fd)
        self._size = status.st_size - (status.st_size - before.length) % EVENT.size
        if self._size < status.st_size:  # Drop a partial record left when the machine stopped.
            os.truncate(self._fd, self._size)
        if before.services != self._services and not self._rewrite():
            self._rotate()
        gap_s = max(0, int(time.time() - status.st_mtime))
        self._write(event(EventKind.GAP, number=gap_s))

    def _rewrite(self) -> bool:
        """Atomically replaces the newer file by a copy that uses the current slots.

        Returns:
            False if the file is lost, or if the copy exceeds a size limit or the free space.
        """
        copy = self._path.with_name(self._path.name + ".new")
        try:
            with self._path.open("rb") as file:
                content = _renumbered(file, self._services)
            if content is None:
                return False
            copy.touch(0o600)
            copy.write_bytes(content)
            copy.replace(self._path)
        except OSError:
            copy.unlink(missing_ok=True)
            return False
        self.close()
        self._fd = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
        self._size = len(content)
        return True

    def _rotate(self) -> None:
        if self._path.exists():
            self._path.replace(_older(self._path))
        self.close()
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        make_folder(self._path.parent)
        self._fd = os.open(self._path, flags, 0o600)
        line, self._size = _head_line(time.time_ns() // NS_PER_MS, self._services), 0
        try:
            while self._size < len(line):
                self._size += os.write(self._fd, line[self._size :])
        except OSError:
            self._path.unlink()  # Otherwise the next attempt would replace the older file with it.
            raise

    def append(self, records: bytes) -> None:
        """Writes records of `struct xg_event`, with times of CLOCK_TAI.

        Raises:
            HostError: The records cannot be written, for example because the file system is full.
        """
        with self._closing_on_error():
            if self._fd < 0 or not self._path.exists():
                self._open()
            if self._size + len(records) > FILE_BYTES:
                self._rotate()
            self._write(records)

    def _write(self, records: bytes) -> None:
        written = os.write(self._fd, records)
        self._size += written
        if written < len(records):  # A short write must not leave a partial record.
            self._size -= written % EVENT.size
            os.truncate(self._fd, self._size)

    def change_services(self, services: Mapping[int, Service]) -> None:
        """Sets the slots and services of later records. Earlier records keep their services."""
        self._services = _service_rows(services)
        with self._closing_on_error():
            if not self._rewrite():
                self._rotate()

    def close(self) -> None:
        """Closes the file without deleting it. It is safe to call this more than once."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


def _renumbered(file: BinaryIO, services: Mapping[str, Any]) -> bytes | None:
    """Returns a file's content with the slots of `services`, or None if it is invalid or too large.

    A removed service stays in the header line only if a record refers to it.
    """
    head = _read_head(file)
    if head is None:
        return None
    records = file.read(FILE_BYTES)
    words = array("H", records[: len(records) - len(records) % EVENT.size])
    slots = {json.dumps(row): int(slot) for slot, row in services.items()}
    listed, moved, unused = dict(services), {}, count(FIRST_REMOVED_SLOT)
    for slot in set(words[SLOTS]):
        if row := head.services.get(str(slot)):
            moved[slot] = slots.get(json.dumps(row), next(unused))
            listed[str(moved[slot])] = row
    words[SLOTS] = array("H", [moved.get(slot, slot) for slot in words[SLOTS]])
    line = _head_line(head.begins_ms, listed)
    fits = len(line) <= min(HEADER_BYTES_MAX, FILE_BYTES - len(records))
    return line + words.tobytes() if fits else None


@contextmanager
def _as_host_error(path: Path) -> Iterator[None]:
    """Converts an OSError to a one-line HostError that names the file."""
    try:
        yield
    except OSError as error:
        raise HostError(f"cannot use the history file {path}: {error.strerror}") from None


def event(kind: EventKind, *, host: int = 0xFFFF, number: int = 0, at: int | None = None) -> bytes:
    """Builds a record that is not tied to a session. Its timestamp is `at`, or the current time.

    Args:
        number: For the kind CHANGE (of the router's next hops), the number of sessions that
            strayed. For the kind GAP (a time in which nothing was recorded), its length in seconds.
    """
    at = tai_ns() if at is None else at
    return EventRecord(kind, 6, 0, 0, host, number, 0, NO_SESSION_ADDRESS, at).pack()


# ---- reading ----


def search(
    path: Path, client: Address | None, port: int = 0, since_ms: int = 0, limit: int = EVENTS_MAX
) -> SearchResult:
    """Returns one client's anomalies, and the events that are not tied to a session.

    Any thread or process may call this function.

    Args:
        client: The client's address, or None for all clients.
        port: The client's port, or 0 for all ports.
        limit: Only this many events, the latest, are unpacked and returned.

    Raises:
        HostError: The files cannot be read.
    """
    found: deque[tuple[bytes, dict[int, Service]]] = deque(maxlen=limit)
    # TAI is ahead by whole seconds (adjtimex(2)). The rest is the delay between the two calls.
    begins_ms, ahead_ns = 0, round(tai_ns() - time.time_ns(), -9)
    since_ns = since_ms * NS_PER_MS + ahead_ns
    with _as_host_error(path):
        for head, file in _open_files(path):
            begins_ms = begins_ms or head.begins_ms
            for record in _records(file, client):
                if int.from_bytes(record[TIME_BYTES], sys.byteorder) >= since_ns and (
                    port in (0, int.from_bytes(record[PORT_BYTES]))
                    or record.startswith(NO_SESSION_ADDRESS, ADDRESS_OFFSET)
                ):
                    found.append((record, head.slots))
    events = [_to_anomaly(EventRecord.unpack(record), slots, ahead_ns) for record, slots in found]
    return SearchResult(begins_ms or time.time_ns() // NS_PER_MS, events)


@dataclass(frozen=True, slots=True)
class _Head:
    length: int
    begins_ms: int
    services: dict[str, Any]
    slots: dict[int, Service]


def _older(path: Path) -> Path:
    return path.with_name(path.name + ".old")


def _open_files(path: Path) -> Iterator[tuple[_Head, BinaryIO]]:
    """Yields the valid files, the older one first, each positioned at its first record.

    Each file is opened only once, because the writer may replace it during a search.
    """
    for candidate in (_older(path), path):
        with suppress(FileNotFoundError), candidate.open("rb") as file:
            if head := _read_head(file):
                yield head, file


def _read_head(file: BinaryIO) -> _Head | None:
    """Parses the header line. Returns None if it is damaged, or not that of a history file."""
    line = file.readline(HEADER_BYTES_MAX)
    try:
        head = json.loads(line)
        begins_ms, rows = int(head["begins_ms"]), dict(head["services"])
        slots = {int(slot): _service(row) for slot, row in rows.items()}
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
        return None
    # A reply to a peer has 64 bits for the time.
    return _Head(len(line), begins_ms, rows, slots) if 0 <= begins_ms < 1 << 64 else None


def _head_line(begins_ms: int, services: Mapping[str, Any]) -> bytes:
    return json.dumps({"begins_ms": begins_ms, "services": services}).encode() + b"\n"


def _service_rows(services: Mapping[int, Service]) -> dict[str, Any]:
    return {
        str(slot): [str(service.vip), service.port, service.protocol]
        for slot, service in services.items()
    }


def _service(row: list[Any]) -> Service:
    vip, port, protocol = row
    kind: Literal["tcp", "udp"] = "udp" if protocol == "udp" else "tcp"
    return Service(ip_address(vip), port, kind)


def _records(file: BinaryIO, client: Address | None) -> Iterator[bytes]:
    """Yields, in order, the client's records and the records that are not tied to a session."""
    wanted = None if client is None else (client.packed.ljust(16, b"\0"), client.version)
    for read in islice(iter(partial(file.read, CHUNK_BYTES), b""), CHUNKS_MAX):
        chunk = read[: len(read) - len(read) % EVENT.size]
        offsets = (
            range(0, len(chunk), EVENT.size) if wanted is None else _matching_offsets(chunk, wanted)
        )
        for at in offsets:
            yield chunk[at : at + EVENT.size]


def _matching_offsets(chunk: bytes, wanted: tuple[bytes, int]) -> list[int]:
    address, version = wanted
    own = [at for at in _with_address(chunk, address) if chunk[at + 1] == version]
    return sorted({*own, *_with_address(chunk, NO_SESSION_ADDRESS)})


def _with_address(chunk: bytes, address: bytes) -> Iterator[int]:
    """Yields the offset of each record that has this address."""
    at = chunk.find(address)
    while at >= 0:
        if at % EVENT.size == ADDRESS_OFFSET:
            yield at - ADDRESS_OFFSET
        at = chunk.find(address, at + EVENT.size - (at - ADDRESS_OFFSET) % EVENT.size)


def _to_anomaly(record: EventRecord, slots: Mapping[int, Service], ahead_ns: int) -> Anomaly:
    """Converts a record to an anomaly. `ahead_ns` is CLOCK_TAI minus this host's wall clock."""
    is_end = record.kind == EventKind.ENDED
    has_no_session = record.address == NO_SESSION_ADDRESS
    service = None if has_no_session else slots.get(record.slot)
    return Anomaly(
        at_ms=(record.at - ahead_ns) // NS_PER_MS,
        kind=record.kind,
        number=record.strayed_ms if is_end else record.seq,
        detail=_detail(record),
        host=record.host,
        client_port=record.client_port,
        port=service.port if service else 0,
        client=NO_ADDRESS if has_no_session else record.client,
        vip=service.vip if service else NO_ADDRESS,
        protocol=PROTOCOL_NUMBERS[service.protocol] if service else 0,
    )


def _detail(record: EventRecord) -> int:
    if record.kind == EventKind.RESET:
        return record.reset_cause
    return record.seq & 0xFF if record.kind in (EventKind.ENDED, EventKind.STRAYED) else 0
