# SPDX-License-Identifier: BSD-2-Clause
"""Manages the arrays of services and QUIC-LB layouts that the BPF programs and the loops read."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import compress
from mmap import mmap
from operator import attrgetter
from typing import Final

from pyxdp_gossip._native import (
    FLAG_CHECK_FAILS,
    FLAG_HAS_FORWARDER,
    FLAG_VIP_GONE,
    SERVICE_TABLE_ENTRIES,
    ServiceStruct,
    sync_service_table,
)
from pyxdp_gossip._native.structs import offset_of
from pyxdp_gossip.addresses import Address, unpacked16
from pyxdp_gossip.config.service import SERVICES_MAX
from pyxdp_gossip.forward.forwarder import pack_layouts, pack_services
from pyxdp_gossip.forward.quic_lb import QuicLb
from pyxdp_gossip.session import Service

SERVICE_BYTES: Final = ServiceStruct.size
ARRAY_BYTES: Final = SERVICE_TABLE_ENTRIES * SERVICE_BYTES
PROTOCOL_AT: Final = offset_of("xg_service", "protocol")
"""The offset of the protocol byte in a row.

The byte is 0 in a free or removed row, and in the extra row that each VIP has for packets without
ports."""


def write_layouts(memory: bytearray | mmap, layouts: Iterable[QuicLb]) -> memoryview:
    """Writes the QUIC-LB layouts, and returns a view of (QUIC_LAYOUTS * QUIC_LAYOUT_BYTES,) bytes.

    Args:
        memory: The BPF map's memory, which is rounded up to whole pages.
    """
    packed = pack_layouts(layouts)
    array = memoryview(memory)[: len(packed)]
    array[:] = packed
    return array


def write_services(
    array: memoryview,
    services: Mapping[int, Service],
    gone: Collection[Address] = (),
    failing: Collection[Service] = (),
    forwarded: Collection[Service] = (),
    pause: Callable[[], None] = lambda: None,
) -> None:
    """Makes the shared array hold exactly these services. Unchanged services are never disturbed.

    Args:
        array: (ARRAY_BYTES,) bytes, shared with the programs.
        services: Maps each slot to its service.
        gone: The VIPs that are no longer local addresses.
        failing: The UDP services whose health check fails.
        forwarded: The services for which a program's forwarder has opened sockets.
        pause: Is called repeatedly before the array changes.
    """
    rows = []
    for row in ServiceStruct.iter_unpack(pack_services(dict(sorted(services.items())))):
        service = services[row.slot]
        state = FLAG_VIP_GONE * (service.vip in gone) | FLAG_CHECK_FAILS * (service in failing)
        state |= FLAG_HAS_FORWARDER * (service in forwarded)
        rows.append(row._replace(flags=row.flags | state).pack())
        pause()
    sync_service_table(array, b"".join(rows))


def gone_vips(array: memoryview) -> frozenset[Address]:
    """Returns the VIPs that a shared array lists as no longer local."""
    rows = ServiceStruct.iter_unpack(read_services(array))
    return frozenset(unpacked16(row.vip_be) for row in rows if row.flags & FLAG_VIP_GONE)


def read_services(array: bytearray | memoryview) -> bytes:
    """Returns the services in a shared array, in slot order, as (n * 24,) bytes."""
    offsets = range(0, ARRAY_BYTES, SERVICE_BYTES)
    rows = [
        ServiceStruct.unpack(array[start : start + SERVICE_BYTES])
        for start in compress(offsets, array[PROTOCOL_AT:ARRAY_BYTES:SERVICE_BYTES])
    ]
    return b"".join(row.pack() for row in sorted(rows, key=attrgetter("slot")) if row.used)


def assign_slots(
    services: Collection[Service], present: Mapping[Service, int], last: int
) -> dict[Service, int]:
    """Maps each service to its slot in `present`, or else to a free slot.

    Free slots are taken round robin, starting after the slot `last`. A freed slot is thus reused as
    late as possible, when no queued event or delayed datagram refers to it any more.
    """
    used = {present[service] for service in services if service in present}
    order = ((last + step) % SERVICES_MAX for step in range(1, SERVICES_MAX + 1))
    free = (slot for slot in order if slot not in used)
    return {service: present[service] if service in present else next(free) for service in services}
