# SPDX-License-Identifier: BSD-2-Clause
"""Makes up the socket events of a stand-in's sessions."""

from __future__ import annotations

from functools import cache
from typing import Final

from pyxdp_gossip.event_records import EVENT, EventKind, EventRecord

NETWORK: Final = bytes([198, 18])  # RFC 2544. The third byte of a client is its owner's host id.
FIRST_PORT: Final = 1024
UNUSED: Final = 30_000  # A closed session is opened again after this many others.


def _open_event(number: int) -> bytes:
    port, client = divmod(number, 256)
    address = (NETWORK + bytes([0, client])).ljust(16, b"\0")
    return EventRecord(EventKind.OPEN, 4, 0, FIRST_PORT + port, 0, 0, 0, address, 0).pack()


HOST_OFFSET: Final = _open_event(0).index(NETWORK) + len(NETWORK)


@cache
def _template(count: int) -> bytes:
    """Returns the events that all hosts copy, because packing each would take too long."""
    return b"".join(map(_open_event, range(count)))


class Sessions:
    """The IPv4 sessions of one host, of which at most `kept` are open.

    Attributes:
        opened: The number of sessions that have opened so far.
    """

    def __init__(self, host: int, kept: int) -> None:
        self._host = host
        self._kept = kept
        self._ring = _template(kept + UNUSED)
        self.opened = self._closed = 0

    def open(self, count: int) -> bytes:
        """Returns the events that open `count` sessions, and close the oldest above the limit."""
        closes = max(0, self.opened + count - self._closed - self._kept)
        records = self._events(EventKind.OPEN, self.opened, count)
        records += self._events(EventKind.CLOSE_LINGER, self._closed, closes)
        self.opened += count
        self._closed += closes
        return bytes(records)

    def _events(self, kind: EventKind, first: int, count: int) -> bytearray:
        start, size = first * EVENT.size % len(self._ring), count * EVENT.size
        records = bytearray(self._ring[start : start + size])
        records += self._ring[: size - len(records)]
        records[:: EVENT.size] = bytes([kind]) * count
        records[HOST_OFFSET :: EVENT.size] = bytes([self._host]) * count
        return records
