# SPDX-License-Identifier: BSD-2-Clause
"""Provides a fake kernel whose event rings, sockets and clock are controlled by the test."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from pyxdp_gossip._native import OwnershipLog, OwnerStates, SessionTable
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import EventKind, EventRecord, KernelView
from tests.golden.world import CLIENTS, OWN_HOST, PORT, VIPS

SLOTS = {4: 0, 6: 2}
SERVICES = {(VIPS[family], PORT): slot for family, slot in SLOTS.items()}
NOW = 50_000_000_000


def record(kind: EventKind, port: int, slot: int = SLOTS[4], host: int = 0) -> bytes:
    """Returns a packed event record for an IPv4 client."""
    address = CLIENTS[4].packed.ljust(16, b"\0")
    return EventRecord(kind, 4, slot, port, host, 0, 0, address, NOW).pack()


class Ring:
    """A fake event ring. It calls `before_read` at the start of each read."""

    def __init__(self) -> None:
        self.waiting: list[bytes] = []
        self.before_read: Callable[[], None] = lambda: None

    def read(self, limit: int) -> bytes:
        self.before_read()
        taken, self.waiting = self.waiting[:limit], self.waiting[limit:]
        return b"".join(taken)


class FakeKernel:
    """A stand-in for the data path. Its clock does not advance by itself."""

    def __init__(self) -> None:
        self.owners = OwnerStates()
        self.owners.activate(OWN_HOST)
        self.table4 = SessionTable(4, 256, self.owners)
        self.table6 = SessionTable(6, 256, self.owners)
        self.log = OwnershipLog(self.table4, self.table6, OWN_HOST)
        self.socket_events, self.packet_events = Ring(), Ring()
        self.socket_events_fd, self.packet_events_fd = 101, 102
        self.reports = self.queries = self  # This object plays these parts too.
        self.lost = 0
        self.sockets: list[bytes] = []
        self.counted = b""
        self.reads = 0
        self.read_ns = 0
        self.refuses = False
        self.clock = NOW
        self.is_limited_to_cgroup = False
        self.view = KernelView.UNCONFIRMED
        self.while_read: Callable[[], None] = lambda: None

    def unmark_closed(self, records: bytes) -> None:
        self.counted += records

    def kernel_view(self, frame: bytes, slot: int) -> KernelView:
        return self.view

    def socket_events_lost(self) -> int:
        return self.lost

    def read_sockets(self) -> Iterator[bytes]:
        if self.refuses:
            raise HostError("cannot read the TCP sockets")
        self.reads += 1
        self.while_read()
        for socket in self.sockets or [b""]:
            self.clock += self.read_ns
            yield socket

    def monotonic_ns(self) -> int:
        return self.clock

    def own(self, port: int, slot: int = SLOTS[4], flags: int = 0) -> None:
        """Inserts a session that this host owns into the IPv4 table."""
        address = CLIENTS[4].packed.ljust(16, b"\0")
        key = EventRecord(EventKind.OPEN, 4, slot, port, 0, 0, 0, address, 0).key
        self.table4.put(key, OWN_HOST, flags=flags)
