# SPDX-License-Identifier: BSD-2-Clause
"""Tests that neither the C code nor Python allocates memory per packet, event or record."""

from __future__ import annotations

import re
import subprocess
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pytest

from pyxdp_gossip._native import OwnershipLog, OwnerStates, SessionTable, buckets_for
from pyxdp_gossip.event_records import EventKind, EventRecord
from tests import c_programs

pytestmark = pytest.mark.slow

# These functions run once per agent, peer, reload or growth of a table.
MAY_ALLOCATE = {
    "xg_batch_create", "xg_datagram_reader_create", "xg_digest_begin", "xg_digests_create",
    "xg_digests_set_services", "xg_event_ring_open", "xg_session_table_create",
    "xg_session_table_create_like", "xg_session_table_begin_growth", "allocate",
    "xg_session_table_copy", "xg_session_table_index", "xg_xsk_loop_create",
}  # fmt: skip
# The C library symbols that all other functions may use, because they do not allocate.
HARMLESS = {
    "memcpy", "memmove", "memset", "memcmp", "free", "munmap", "close", "recvfrom", "recvmmsg",
    "sendto", "sendmmsg", "poll", "read", "eventfd_write", "clock_gettime", "nanosleep",
    "getsockopt", "madvise",
    "__errno_location", "__stack_chk_fail", "__cpu_model", "_GLOBAL_OFFSET_TABLE_",
}  # fmt: skip
SOURCES = sorted(
    source
    for part in ("forward", "io", "loop", "raw", "records", "table")
    for source in (c_programs.CSRC / part).glob("*.c")
)


def calls_of(source: Path) -> dict[str, set[str]]:
    """Maps each function of a C file to the external symbols that it refers to."""
    target = c_programs.compiled(source, "gcc", c_programs.OPTIMIZED)
    shown = subprocess.run(["objdump", "-dr", target], capture_output=True, text=True, check=True)
    found: dict[str, set[str]] = {}
    for head, called in re.findall(r"^\w+ <(\w+)|\bR_\w+\s+(\w+)", shown.stdout, re.MULTILINE):
        if head:
            names = found.setdefault(head, set())
        else:
            names.add(called)
    return found


@pytest.mark.parametrize("source", SOURCES, ids=lambda source: source.stem)
def test_c_allocates_nothing_per_packet_event_record_or_datagram(source: Path) -> None:
    for function, names in calls_of(source).items():
        if function not in MAY_ALLOCATE:
            others = {name for name in names if not name.startswith("xg_")}
            assert others <= HARMLESS, function
            assert not names & MAY_ALLOCATE, function


class Host:
    """A host with two session tables and an ownership log."""

    def __init__(self, number: int, sessions: int) -> None:
        self.owners = OwnerStates()
        for host in (1, 2):
            self.owners.activate(host)
        tables = [SessionTable(family, buckets_for(sessions), self.owners) for family in (4, 6)]
        self.table4 = tables[0]
        self.log = OwnershipLog(*tables, number)


def events(kind: EventKind, first: int, count: int) -> bytes:
    """Returns `count` packed events, for the clients numbered from `first` upwards."""
    made = []
    for number in range(first, first + count):
        address = number.to_bytes(4, "big").ljust(16, b"\0")
        made.append(EventRecord(kind, 4, 2, 1024, 0, 0, 0, address, 0).pack())
    return b"".join(made)


def traced(work: Callable[[], object]) -> tuple[int, int]:
    """Returns the bytes that one call of `work` leaves allocated, and its peak allocation."""
    work()
    tracemalloc.start()
    try:
        work()
        tracemalloc.reset_peak()
        before, _peak = tracemalloc.get_traced_memory()
        work()
        after, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    return after - before, peak - before


DATAGRAM = 1400 + 64
TRANSLATION = bytes(4) + (2).to_bytes(2, "little")
KINDS = (EventKind.OPEN, EventKind.CLOSE)


@pytest.mark.parametrize("count", [1, 16, 170])
def test_python_allocates_only_a_datagrams_bytes_and_keeps_nothing(count: int) -> None:
    own, other = Host(1, 1000), Host(2, 1000)
    made = [events(kind, 0, count) for kind in KINDS]
    position = 0

    def say_and_hear() -> None:
        nonlocal position
        for records in made:
            position += 1
            own.log.absorb(records, clock=position, position=position, now_ms=0)
            section = own.log.encode(1400)
            assert len(section) == 4 + 8 * count
            kind, body = section[0], section[4:]
            other.log.apply(1, kind, body, TRANSLATION, clock=position, position=position, now_ms=0)

    kept, peak = traced(say_and_hear)
    assert kept <= 64  # the integer object of `position`
    # The peak covers the section, its copies and small objects, for any number of records.
    assert peak <= 5 * DATAGRAM


def test_more_sessions_allocate_nothing_beyond_the_table() -> None:
    """A table is allocated for its capacity, so later sessions fill it without allocating."""
    capacity = 20_000
    owners = OwnerStates()
    owners.activate(1)
    tables = (SessionTable(4, buckets_for(capacity), owners), SessionTable(6, 2, owners))
    log = OwnershipLog(*tables, 1)

    def fill(first: int, count: int) -> None:
        for start in range(first, first + count, 100):
            log.absorb(events(EventKind.OPEN, start, 100), clock=1, position=1, now_ms=0)
            log.encode(1400)

    fill(0, 5_000)
    tracemalloc.start()
    try:
        fill(5_000, 100)
        before, _peak = tracemalloc.get_traced_memory()
        fill(5_100, 4_900)
        after, _peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(tables[0]) == 10_000
    assert after - before <= 256


@pytest.mark.parametrize("sessions", [1000, 100_000, 1_000_000, 1_100_000, 10_000_000])
def test_a_session_has_41_bytes_of_bpf_memory_at_most(sessions: int) -> None:
    """An entry has 16 bytes, the load factor is between 0.4 and 0.8, and there is a header."""
    needed = SessionTable.required_bytes(4, buckets_for(sessions))
    assert 16 / 0.8 <= needed / sessions <= 2 * 16 / 0.8 + 1
