# SPDX-License-Identifier: BSD-2-Clause
"""Reads and builds `struct xg_event`, the record that the BPF programs send to user space.

The native record codec takes the same records as its input. `KernelView` is the result of the
programs' socket lookups.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Iterator
from enum import IntEnum
from ipaddress import ip_address
from typing import Self

from pyxdp_gossip._native import (
    RECORD4_LEN,
    RECORD6_LEN,
    SECTION_OPEN4,
    SECTION_OPEN6,
    SERVICE_UNKNOWN,
    EventStruct,
)
from pyxdp_gossip.addresses import Address

EVENT = EventStruct
# The local slot to which a peer's service is mapped if this host does not have that service.
NO_SLOT = SERVICE_UNKNOWN
# Truncates a position in an ownership log to 32 bits, because the record codec compares positions
# modulo 2**32.
POSITION_MASK = (1 << 32) - 1
# The size of an ownership record, by IP version.
RECORD_BYTES = {4: RECORD4_LEN, 6: RECORD6_LEN}
# The size of a session key, by IP version (struct xg_key4, struct xg_key6).
KEY_BYTES = {4: 8, 6: 24}
# The type of a datagram section with OPEN records, by IP version.
OPEN_KINDS = {4: SECTION_OPEN4, 6: SECTION_OPEN6}
_SLOT = struct.Struct("=H")


class EventKind(IntEnum):
    """Mirrors `enum xg_event_kind`."""

    OPEN = 1
    CLOSE = 2
    CLOSE_LINGER = 3
    CLAIM = 4
    MISS = 5
    MISDIRECTED = 6
    PATH = 7
    STRAYED = 8
    MOVED = 9
    ENDED = 10
    RESET = 11
    CHANGE = 12
    HOST_DOWN = 13
    HOST_UP = 14
    GAP = 15
    RETRANSMIT = 16
    RETRANSMIT_REMOTE = 17
    LOST_CLIENT = 20
    HANDED_OFF = 21
    ECHO = 22


class CloseReason(IntEnum):
    """Mirrors `enum xg_end`, the reason why a socket closed."""

    BY_HOST = 1
    BY_CLIENT = 2
    CLIENT_RESET = 3
    HOST_RESET = 4
    UNREAD = 5
    SILENT = 6
    ABORTED = 7
    DISOWNED = 8


class ResetCause(IntEnum):
    """Mirrors `enum xg_reset_cause`, the reason why a host reset a client."""

    OWNER_DOWN = 1
    OWNER_UNREACHABLE = 2
    OWNER_RESTARTED = 3
    UNCLAIMED = 4
    NO_AGENT = 5
    NO_SOCKET = 6
    NO_REPLY = 7
    OUT_OF_WINDOW = 8


class KernelView(IntEnum):
    """The result of a kernel's socket lookup for one segment of a session."""

    ABSENT = 0
    """No socket has these addresses and ports. Listening sockets do not count."""
    UNCONFIRMED = 1
    """The result is inconclusive: the socket does not match the segment, or the lookup failed."""
    TRANSIENT = 2
    """The connection is opening or closing, or the segment has a valid SYN cookie.

    The host does not claim such a session.
    """
    FULL = 3
    """A full socket holds the session, and the segment matches it."""


class EventRecord(EventStruct):
    """An unpacked `struct xg_event`. `address` has 16 bytes, of which IPv4 uses the first four."""

    __slots__ = ()

    @property
    def client(self) -> Address:
        """The client's IP address."""
        return ip_address(self.address[:4] if self.family == 4 else self.address)

    @property
    def key(self) -> bytes:
        """The session's table key: `struct xg_key4` (8 bytes) or `struct xg_key6` (24 bytes)."""
        return session_key(self.family, self.slot, self.client_port, self.address)

    # In C, `host`, `seq` and `ack` each belong to a union. The following properties read the other
    # members of these unions.

    @property
    def needs_agent(self) -> bool:
        """In a MISS record, whether only the agent, not the XDP program, can reset this client."""
        return bool(self.host)

    @property
    def probe_len(self) -> int:
        """In a PATH record, the length of this probe in bytes."""
        return self.seq

    @property
    def probe_len_max(self) -> int:
        """In a PATH record, the length of the sender's largest probe in bytes."""
        return self.ack

    @property
    def echo(self) -> int:
        """In a PATH or ECHO record, the probe's echo field."""
        return self.slot

    @property
    def strayed_ms(self) -> int:
        """In an ENDED record, the time since the session's first stray."""
        return self.ack

    @property
    def reset_cause(self) -> int:
        """In a RESET record, the `ResetCause`, or 0 if none was recorded.

        In a stored record without a cause, `seq` and `ack` are both 0, or are the numbers of the
        client's segment.
        """
        return self.seq if self.ack == 0 and self.seq <= 0xFF else 0

    def as_miss(self, *, needs_agent: bool) -> Self:
        """Returns a record of kind MISS for the same segment."""
        return self._replace(kind=EventKind.MISS, host=needs_agent)


def check_records(records: bytes) -> None:
    """Raises ValueError if the length is not a multiple of the record size."""
    if len(records) % EVENT.size:
        raise ValueError(f"records are {len(records)} bytes, expected a multiple of {EVENT.size}")


def unpack_records(records: bytes, limit: int | None = None) -> list[EventRecord]:
    """Unpacks all records, or the first `limit` records.

    Use this function only for rare events, never for the records of an ownership log.

    Raises:
        ValueError: the length is not a multiple of the record size.
    """
    check_records(records)
    wanted = records if limit is None else records[: limit * EVENT.size]
    return list(EventRecord.iter_unpack(wanted))


def each_record(records: bytes) -> Iterator[bytes]:
    """Splits a buffer into single records, without unpacking them."""
    return (records[at : at + EVENT.size] for at in range(0, len(records), EVENT.size))


def each_key(keys: bytes | bytearray, family: int) -> Iterator[bytes]:
    """Splits packed session keys."""
    size = KEY_BYTES[family]
    return (bytes(keys[at : at + size]) for at in range(0, len(keys), size))


def record_of_key(family: int, key: bytes, seq: int, ack: int) -> bytes:
    """Builds a record of kind LOST_CLIENT for a segment of the session with this key."""
    address, tail = (key[:4], key[4:]) if family == 4 else (key[:16], key[16:])
    port, (slot,) = int.from_bytes(tail[:2], "big"), _SLOT.unpack(tail[2:4])
    padded = address.ljust(16, b"\0")
    return EventRecord(EventKind.LOST_CLIENT, family, slot, port, 0, seq, ack, padded, 0).pack()


def reset_record(record: bytes, cause: int, host: int) -> bytes:
    """Builds a record of kind RESET for the session in `record`."""
    segment = EventRecord.unpack(record)
    return segment._replace(kind=EventKind.RESET, host=host, seq=cause, ack=0).pack()


def session_in(record: bytes) -> bytes:
    """Returns the 21 bytes of a record that identify its session: family, slot, port, address."""
    return record[1:6] + record[16:32]


def key_in(record: bytes) -> bytes:
    """Returns `EventRecord.key` without unpacking the record."""
    tail = record[4:6] + record[2:4]
    return record[16:20] + tail if record[1] == 4 else record[16:32] + tail + bytes(4)


def slot_in(record: bytes) -> int:
    """Returns the `slot` field of a packed record."""
    return int.from_bytes(record[2:4], sys.byteorder)


def time_in(record: bytes) -> int:
    """Returns the `at_ns` field of a packed record."""
    return int.from_bytes(record[32:40], sys.byteorder)


def host_in(record: bytes) -> int:
    """Returns the `host` field of a packed record."""
    return int.from_bytes(record[6:8], sys.byteorder)


# In struct xg_event, the flags `is_nat`, `needs_agent` and `needs_polling` form a union with
# `host`, so `host_in` reads them too.
is_nat_in = needs_agent_in = needs_polling_in = host_in


def session_key(family: int, slot: int, client_port: int, address: bytes) -> bytes:
    """Packs a session's `struct xg_key4` or `struct xg_key6`. `address` has 16 bytes."""
    tail = client_port.to_bytes(2, "big") + _SLOT.pack(slot)
    return address[:4] + tail if family == 4 else address + tail + bytes(4)
