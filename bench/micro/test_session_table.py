# SPDX-License-Identifier: BSD-2-Clause
"""Measures calls on a session table that fits in the CPU cache, and first steps in a large one."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from bench.micro.conftest import SEED, Timed
from pyxdp_gossip._native import OWNER_STATES_BYTES, OwnerStates, SessionTable, buckets_for

SESSIONS: Final = 1 << 14
MILLION: Final = 1_000_000
BURST: Final = 64
OWNER: Final = 1
# A key is a random client address and port, followed by zeros for service slot 0 and padding.
RANDOM_LEN, ZERO_LEN = {4: 6, 6: 18}, {4: 2, 6: 6}


class Filled:
    """A filled table of one address family, with its keys and one burst of absent keys."""

    def __init__(self, family: int) -> None:
        generator = random.Random(SEED)
        owners = OwnerStates()
        owners.activate(OWNER)
        self.table = SessionTable(family, buckets_for(2 * SESSIONS), owners)

        def keys(count: int) -> list[bytes]:
            zeros = bytes(ZERO_LEN[family])
            return [generator.randbytes(RANDOM_LEN[family]) + zeros for _ in range(count)]

        self.keys, self.absent = keys(SESSIONS), keys(BURST)
        for key in self.keys:
            self.table.put(key, OWNER)


@pytest.fixture(params=(4, 6), ids=("v4", "v6"), scope="module")
def filled(request: pytest.FixtureRequest) -> Filled:
    return Filled(request.param)


def name(what: str, filled: Filled) -> str:
    return f"session table, IPv{filled.table.family}: {what}"


def test_put(filled: Filled, timed: Timed) -> None:
    """Inserts new sessions."""
    table, absent = filled.table, filled.absent

    def remove_all() -> tuple[()]:
        for key in absent:
            table.remove(key)
        return ()

    def put() -> None:
        for key in absent:
            table.put(key, OWNER)

    timed(name("put", filled), put, BURST, "key", before=remove_all)
    remove_all()


def test_remove(filled: Filled, timed: Timed) -> None:
    """Removes existing sessions."""
    table, absent = filled.table, filled.absent

    def put_all() -> tuple[()]:
        for key in absent:
            table.put(key, OWNER)
        return ()

    def remove() -> None:
        for key in absent:
            table.remove(key)

    timed(name("remove", filled), remove, BURST, "key", before=put_all)


@pytest.mark.parametrize("what", ["put", "remove"])
def test_put_and_remove_floor(filled: Filled, timed: Timed, what: str) -> None:
    """Copies each key in a Python loop, as the lower bound for `test_put` and `test_remove`."""
    absent, copy = filled.absent, bytearray

    def copy_all() -> None:
        for key in absent:
            copy(key)

    timed(name(what, filled), copy_all, BURST, "key", case="floor: the keys copied")


@pytest.mark.parametrize("what", ["find, hits", "find, misses"])
def test_find(filled: Filled, timed: Timed, what: str) -> None:
    """Looks up a burst of keys that are all present or all absent."""
    table = filled.table
    burst = b"".join(filled.keys[:BURST] if "hits" in what else filled.absent)
    timed(name(what, filled), lambda: table.find_burst(burst), BURST, "key")


@pytest.mark.parametrize("what", ["find, hits", "find, misses"])
def test_find_floor(filled: Filled, timed: Timed, what: str) -> None:
    """Copies a burst of keys, as a lower bound."""
    burst = b"".join(filled.absent)
    timed(name(what, filled), lambda: bytearray(burst), BURST, "key", case="floor: the keys copied")


def test_owner(filled: Filled, paired: Timed) -> None:
    """Looks up single sessions."""
    table, keys, owners = filled.table, filled.keys, dict.fromkeys(filled.keys, OWNER)
    paired(
        name("table[key].owner", filled), lambda: [table[key].owner for key in keys],
        "dict", lambda: [owners[key] for key in keys],
        items=SESSIONS, unit="key",
    )  # fmt: skip


def test_create(paired: Timed) -> None:
    """Creates a small table with its own owner states, whose memory the floor allocates."""
    paired(
        "SessionTable(sessions=100)", lambda: SessionTable(sessions=100),
        "bytearray", lambda: bytearray(OWNER_STATES_BYTES),
    )  # fmt: skip


@pytest.fixture(scope="module")
def million() -> dict[bytes, int]:
    return {number.to_bytes(8): OWNER for number in range(MILLION)}


@pytest.fixture
def reader(million: dict[bytes, int], tmp_path: Path) -> Iterator[SessionTable]:
    with SessionTable.open(tmp_path / "table", sessions=MILLION) as writer:
        writer.put_burst(b"".join(million), OWNER)
    with SessionTable.open(tmp_path / "table", read_only=True) as table:
        yield table
    (tmp_path / "table").unlink()


def test_first_key(million: dict[bytes, int], paired: Timed) -> None:
    table = SessionTable(sessions=MILLION)
    table.put_burst(b"".join(million), OWNER)
    paired(
        "next(iter(table)), a million sessions", lambda: next(iter(table)),
        "dict", lambda: next(iter(million)),
    )  # fmt: skip


def test_bool_of_reader(million: dict[bytes, int], reader: SessionTable, paired: Timed) -> None:
    paired("bool(reader), a million sessions", lambda: bool(reader), "dict", lambda: bool(million))
