# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a lookup is right, or raises, while another thread closes or replaces the table."""

import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip._native import client_keys, table_file
from tests.numbered import OWNER, fill, key

SESSIONS, ROUNDS, THREADS = 100_000, 5, 4
KEYS = b"".join(key(4, number) for number in range(SESSIONS))
Lookup = Callable[[xg.SessionTable], bool]
LOOKUPS: dict[str, Lookup] = {
    "find_burst": lambda table: table.find_burst(KEYS).count(OWNER) == SESSIONS,
    "keys_of": lambda table: len(table.keys_of(OWNER)) == len(KEYS),
    "client_keys": lambda table: all(
        client_keys(table, key(4, number)[:4]) for number in range(0, SESSIONS, 10_000)
    ),
}


@pytest.fixture(params=LOOKUPS)
def lookup(request: pytest.FixtureRequest) -> Iterator[Lookup]:
    """Yields a lookup. The threads then switch only where they release the GIL themselves."""
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(60)
    yield LOOKUPS[request.param]
    sys.setswitchinterval(interval_s)


def is_right_during(action: Callable[[], object], lookup: Lookup, table: xg.SessionTable) -> bool:
    has_begun, is_done = threading.Event(), threading.Event()

    def look_up() -> bool:
        has_begun.set()
        with suppress(ValueError):
            while not is_done.is_set():
                if not lookup(table):
                    return False
        return True

    # After a growth, one thread moves the table while the others are in a lookup.
    with ThreadPoolExecutor(THREADS) as threads:
        results = [threads.submit(look_up) for _ in range(THREADS)]
        has_begun.wait()
        try:
            action()
        finally:
            is_done.set()
        return all(result.result() for result in results)


@pytest.mark.parametrize("has_file", [False, True])
def test_lookup_during_close_is_right_or_raises(
    tmp_path: Path, lookup: Lookup, has_file: bool
) -> None:
    for _ in range(ROUNDS):
        table = xg.SessionTable(sessions=SESSIONS)
        if has_file:
            table = xg.SessionTable.open(tmp_path / "table", sessions=SESSIONS)
        table.put_burst(KEYS, OWNER)
        assert is_right_during(table.close, lookup, table)


def test_lookup_is_right_while_a_reader_follows_a_growth(tmp_path: Path, lookup: Lookup) -> None:
    def grow() -> None:
        for factor in range(2, 2 + ROUNDS):
            xg.SessionTable.open(path, sessions=factor * SESSIONS, grow=True).close()
            assert len(reader) == SESSIONS

    with xg.SessionTable.open(path := tmp_path / "table", sessions=SESSIONS) as writer:
        writer.put_burst(KEYS, OWNER)
    with xg.SessionTable.open(path, read_only=True) as reader:
        assert is_right_during(grow, lookup, reader)


def test_table_with_a_files_owners_is_closed_before_they_are_emptied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def look_up(_pages: object) -> None:
        with pytest.raises(ValueError, match="closed"):
            sibling.get(key(6, 1))

    table = xg.SessionTable.open(tmp_path / "table", sessions=100)
    sibling = fill(xg.SessionTable(6, sessions=100, owners=table.owners), [1])
    monkeypatch.setattr(table_file, "_unmap", look_up)
    table.close()
