# SPDX-License-Identifier: BSD-2-Clause
"""Tests the index of a host's own entries, and the scan for several other owners."""

from __future__ import annotations

import pytest

from pyxdp_gossip._native import HOLD, OwnershipLog, OwnerStates, SessionTable
from pyxdp_gossip.event_records import each_key

OWN, PEER = 1, 2


def key(number: int) -> bytes:
    return number.to_bytes(4) + bytes(4)


def filled(buckets: int, own: int, **keywords) -> tuple[SessionTable, OwnershipLog]:
    """Returns a table with `own` sessions, half of which are older than the log."""
    owners = OwnerStates()
    for host in (OWN, PEER):
        owners.activate(host)
    table = SessionTable(4, buckets, owners, **keywords)
    for number in range(own):
        if number == own // 2:
            log = OwnershipLog(table, SessionTable(6, 2, owners), OWN)
        table.put(key(number), OWN)
    return table, log


def snapshot(log: OwnershipLog, between=lambda _call: None) -> tuple[set[bytes], int]:
    """Returns the keys, and the number of calls that have read them, ten at a time."""
    keys, cursor, calls = set(), 0, 0
    while cursor is not None:
        section, cursor = log.shard(4, cursor, 84)
        keys.update(each_key(section[4:], 4))
        between(calls := calls + 1)
    return keys, calls


@pytest.mark.parametrize("buckets", [1 << 4, 1 << 20])
def test_snapshot_takes_one_call_in_a_table_of_any_size(buckets: int) -> None:
    _table, log = filled(buckets, 6)
    assert snapshot(log) == (set(map(key, range(6))), 1)


def test_snapshot_reads_only_the_indexed_slots() -> None:
    memory = bytearray(64 * 65)
    _table, log = filled(64, 6, memory=memory)
    owners = OwnerStates()
    owners.activate(OWN)
    SessionTable(4, 64, owners, memory=memory, adopt=True).put(key(6), OWN)  # A scan would find it.
    assert snapshot(log)[0] == set(map(key, range(6)))


def test_index_follows_a_change_of_owner() -> None:
    table, log = filled(64, 4)
    table.put(key(0), PEER)
    table.remove(key(1))
    table.put(key(4), PEER)
    table.put(key(4), OWN)
    assert snapshot(log)[0] == {key(2), key(3), key(4)}


def test_snapshot_misses_no_entry_that_moves_meanwhile() -> None:
    table, log = filled(1024, 2000)

    def crowd(call: int) -> None:
        for number in range(1600) if call == 100 else ():
            table.put(key(10_000 + number), PEER)

    assert snapshot(log, crowd)[0] == set(map(key, range(2000)))


def test_snapshot_misses_no_entry_if_the_table_grows_meanwhile() -> None:
    table, log = filled(1024, 3400)

    def grow(call: int) -> None:
        if call == 200:
            table.begin_growth(1280)
            assert table.continue_growth(4096)
            table.finish_growth()

    assert snapshot(log, grow)[0] == set(map(key, range(3400)))


def test_one_scan_finds_the_lost_sessions_of_many_hosts_in_steps() -> None:
    owners = OwnerStates()
    table = SessionTable(4, 1 << 17, owners)
    for host in range(50):
        owners.activate(host)
        table.put(key(host), host)
    for host in range(45):
        owners.lose(host)
        owners.set_fate(host, HOLD)
    first, cursor = table._scan(range(5, 50), 0, True, None)
    second, end = table._scan(range(5, 50), cursor, True, None)
    assert end is None
    assert sorted(each_key(first + second, 4)) == [key(host) for host in range(5, 45)]
