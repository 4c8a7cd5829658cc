# SPDX-License-Identifier: BSD-2-Clause
"""Detects clients that send on connections unknown to this host, using csrc/bpf/assess.bpf.c.

A QUIC client counts if it continues a connection that did not open on this host. That count begins
only after 30 seconds, in which the program sees the connections that are already open.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from typing import Final, Self

from pyxdp_gossip._native import EventRing
from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.agent.dataplane.programs import tc
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import EventRecord, unpack_records
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.linux.netlink.tc_filter import Filter
from pyxdp_gossip.session import PROTOCOL_NUMBERS, Protocol, Service

HOOKS: Final[Mapping[Protocol, tc.Hook]] = {
    "tcp": tc.Hook(Filter("xg_resets", "egress")),
    "udp": tc.Hook(Filter("xg_quic_clients", "ingress")),
}
BURST: Final = 4096


class ResetCapture:
    """A context manager that keeps the tc filters attached and reads their events.

    Before Linux 6.6, a `kill -9` leaves the filters attached, but idle, until the next capture.

    Args:
        interfaces: The names of interfaces in this network namespace.
        services: The TCP and QUIC services. A record's slot is an index into this sequence.

    Raises:
        HostError: On entry, if an interface does not exist or a privilege is missing.
    """

    def __init__(self, interfaces: Iterable[str], services: Sequence[Service]) -> None:
        self._interfaces = tuple(interfaces)
        self._services = services

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self._object = BpfObject("assess")
            stack.callback(self._object.close)
            for slot, service in enumerate(self._services):
                number = PROTOCOL_NUMBERS[service.protocol].to_bytes(2, sys.byteorder)
                key = packed16(service.vip) + service.port.to_bytes(2, "big") + number
                self._object.maps["services"].update(key, slot.to_bytes(4, "little"))
            ring = self._object.maps["resets"]
            self._ring = EventRing(ring.fd, ring.max_entries)
            for link in map(netlink.link, self._interfaces):
                for hook in {HOOKS[service.protocol] for service in self._services}:
                    if hook.is_blocked(link.index):
                        raise HostError(f"{link.name}: {tc.EGRESS.obstacle(link.index)}")
                    program = self._object.program_fd(hook.filter.name)
                    if made := hook.attach(None, link.index, program):
                        stack.callback(made.detach)
                    stack.callback(hook.filter.detach, link.index)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def read(self) -> Iterator[EventRecord]:
        """Yields the records of the connections that broke since the last call."""
        while records := self._ring.read(BURST):
            yield from unpack_records(records)

    def lost(self) -> int:
        """Returns the number of records that were lost because the ring buffer was full."""
        value = self._object.maps["lost"].lookup(bytes(4), 8) or b""
        return int.from_bytes(value, "little")
