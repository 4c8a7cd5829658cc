# SPDX-License-Identifier: BSD-2-Clause
"""Turns a session's event record into a frame with which a kernel can look up the socket."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from typing import Final

from pyxdp_gossip.event_records import EVENT, EventKind
from pyxdp_gossip.session import PROTOCOL_NUMBERS, REPLY_TRACKED_SESSIONS, Service

TCP_ACK: Final = 0x10
# In a socket query, the PSH flag adds a condition: a socket matches only if it has already received
# the byte at `seq`.
TCP_PSH: Final = 0x08
UDP_BYTES: Final = 8
ETHERTYPES: Final = {4: b"\x08\x00", 6: b"\x86\xdd"}


def frames(events: bytes, services: Mapping[int, Service]) -> Iterator[bytes | None]:
    """Builds a minimal client-to-service frame for each record, with the record's seq and ack.

    Args:
        events: (n * 40,) bytes of `struct xg_event`.
        services: maps this host's slots to their services.

    Yields:
        A frame with Ethernet, IP and TCP or UDP headers, without payload and checksums. None is
        yielded instead for an unknown slot, and for a UDP service without sessions.
    """
    for kind, family, slot, port, _, seq, ack, address, _ in EVENT.iter_unpack(events):
        service = services.get(slot)
        if service is None or service.vip.version != family:
            yield None
        elif service.protocol == "udp":
            udp = struct.pack("!HHHH", port, service.port, UDP_BYTES, 0)
            has_sessions = service.sessions in REPLY_TRACKED_SESSIONS
            yield _frame(address, service, udp) if has_sessions else None
        else:
            flags = TCP_ACK | TCP_PSH if kind == EventKind.RETRANSMIT else TCP_ACK
            tcp = struct.pack("!HHIIBBHHH", port, service.port, seq, ack, 0x50, flags, 0xFFFF, 0, 0)
            yield _frame(address, service, tcp)


def _frame(client: bytes, service: Service, payload: bytes) -> bytes:
    protocol, size = PROTOCOL_NUMBERS[service.protocol], len(payload)
    if service.vip.version == 4:
        ip = struct.pack("!BBHHHBBH4s", 0x45, 0, 20 + size, 0, 0, 64, protocol, 0, client[:4])
    else:
        ip = struct.pack("!IHBB16s", 6 << 28, size, protocol, 64, client)
    return bytes(12) + ETHERTYPES[service.vip.version] + ip + service.vip.packed + payload
