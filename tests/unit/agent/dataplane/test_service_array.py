# SPDX-License-Identifier: BSD-2-Clause
"""Tests that existing entries of the service array never move when it is updated."""

from __future__ import annotations

from ipaddress import ip_address
from random import Random

import pytest

from pyxdp_gossip._native import (
    FLAG_OBSERVE,
    SERVICE_TABLE_ENTRIES,
    ServiceStruct,
    build_service_table,
)
from pyxdp_gossip.agent.dataplane.maps.services import (
    ARRAY_BYTES,
    SERVICE_BYTES,
    assign_slots,
    read_services,
    write_services,
)
from pyxdp_gossip.config.service import SERVICES_MAX
from pyxdp_gossip.forward.forwarder import pack_services, unpack_services
from pyxdp_gossip.session import Forward, Service

PROBES = 32  # XG_SERVICE_PROBES
VIP = ip_address("198.51.100.1")
SERVICES = {slot: Service(VIP, slot + 1, "tcp") for slot in range(4000)}


def written(array: bytearray, count: int) -> set[int]:
    """Writes the first `count` services, and returns the offsets of the entries that changed."""
    before = bytes(array)
    write_services(memoryview(array), dict(list(SERVICES.items())[:count]))
    return {
        start
        for start in range(0, ARRAY_BYTES, SERVICE_BYTES)
        if array[start : start + SERVICE_BYTES] != before[start : start + SERVICE_BYTES]
    }


def test_added_services_use_free_entries_and_change_no_others() -> None:
    array = bytearray(ARRAY_BYTES)
    taken: set[int] = set()
    for count in (1, 2, 3, 1000, 4000):
        new = written(array, count)
        assert not new & taken
        taken |= new
        assert len(taken) == count + 1  # one more entry is for their VIP
    assert array == build_service_table(pack_services(SERVICES), SERVICE_TABLE_ENTRIES)
    assert written(array, 4000) == set()


def test_order_of_services_does_not_change_the_array() -> None:
    one, other = bytearray(ARRAY_BYTES), bytearray(ARRAY_BYTES)
    write_services(memoryview(one), SERVICES)
    write_services(memoryview(other), dict(reversed(SERVICES.items())))
    assert one == other


def is_found(array: bytearray, service: Service, slot: int) -> bool:
    """Looks a service up as the programs do: from its first bucket up to the first free one."""
    (wanted,) = ServiceStruct.iter_unpack(pack_services({slot: service}))
    alone = build_service_table(wanted.pack(), SERVICE_TABLE_ENTRIES)
    home = alone.index(wanted._replace(used=1).pack()) // SERVICE_BYTES
    for index in range(home, home + PROBES):
        row = ServiceStruct.unpack(array[index % SERVICE_TABLE_ENTRIES * SERVICE_BYTES :][:24])
        if not row.used or row == wanted._replace(used=1):
            return bool(row.used)
    return False


@pytest.mark.slow
def test_changes_never_move_or_hide_a_service_that_stays() -> None:
    array, draw = bytearray(ARRAY_BYTES), Random(1)
    slots: dict[Service, int] = {}
    everything = [Service(VIP + number, port, "tcp") for number in range(3000) for port in (80, 81)]
    rows: dict[bytes, int] = {}
    for _ in range(12):
        slots = assign_slots(draw.sample(everything, SERVICES_MAX), slots, -1)
        by_slot = {slot: service for service, slot in slots.items()}
        write_services(memoryview(array), by_slot)
        assert unpack_services(read_services(array)) == by_slot
        before, rows = rows, {
            row.pack(): index
            for index, row in enumerate(ServiceStruct.iter_unpack(array))
            if row.protocol
        }  # fmt: skip
        assert all(rows[row] == before[row] for row in rows.keys() & before.keys())
    assert all(
        is_found(array, service, slots[service]) for service in draw.sample(list(slots), 500)
    )
    write_services(memoryview(array), {})
    assert not any(row.used for row in ServiceStruct.iter_unpack(array))


def test_freed_slot_is_reused_last() -> None:
    first, second, third = list(SERVICES.values())[:3]
    assert assign_slots([third, second], {first: 0, second: 1}, 1) == {second: 1, third: 2}
    assert assign_slots([second, third], {second: 0}, SERVICES_MAX - 1) == {second: 0, third: 1}


def test_a_vip_observes_only_if_all_of_its_services_do() -> None:
    array = bytearray(ARRAY_BYTES)

    def vip_flags(*forward: Forward) -> int:
        services = {s: Service(VIP, s + 1, "tcp", forward=f) for s, f in enumerate(forward)}
        write_services(memoryview(array), services)
        rows = ServiceStruct.iter_unpack(array)
        (vip,) = (row for row in rows if row.used and not row.protocol)
        return vip.flags

    assert vip_flags("observe", "observe") == FLAG_OBSERVE
    assert vip_flags("observe", "on") == vip_flags("on", "observe") == 0
    assert unpack_services(pack_services(SERVICES)) == SERVICES
