# SPDX-License-Identifier: BSD-2-Clause
"""Checks the session table and the owner states against Python models, through the Cython layer."""

from __future__ import annotations

import gc
import struct

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from pyxdp_gossip import _native
from pyxdp_gossip._native import (
    ABSENT,
    HOLD,
    LINGER,
    UNOWNED,
    Entry,
    OwnerStates,
    SessionTable,
    buckets_for,
)
from pyxdp_gossip.config.config import SESSIONS_MAX
from tests.examples import examples

HASH_KEY = bytes(range(16))
MASK64 = (1 << 64) - 1
HOSTS = range(1, 6)


def make(
    family: int = 4, buckets: int = 64, *, memory: bytearray | None = None
) -> tuple[OwnerStates, SessionTable]:
    owners = OwnerStates()
    for host in HOSTS:
        owners.activate(host)
    return owners, SessionTable(family, buckets, owners, memory=memory, hash_key=HASH_KEY)


def key4(number: int) -> bytes:
    return _native.pack_key4(struct.pack(">I", number >> 16), number & 0xFFFF, 7)


@pytest.mark.parametrize("family", [4, 6])
def test_sessions_returns_the_entries_that_were_put(family: int) -> None:
    owners, table = make(family)
    address = bytes(range(1, 5)) if family == 4 else bytes(range(1, 17))
    pack = _native.pack_key4 if family == 4 else _native.pack_key6
    put = {
        (address, 40_000 + number, number, 1 + number % 3, LINGER * (number % 2))
        for number in range(50)
    }
    for client, port, slot, owner, flags in put:
        table.put(pack(client, port, slot), owner, flags=flags)
    table.mark_unowned(pack(address, 1, 2), now_ms=0)
    assert {*table.sessions(100)} == put | {(address, 1, 2, UNOWNED, 0)}
    assert len(table.sessions(20)) == 20
    owners.void(1)
    assert {owner for *_, owner, _ in table.sessions(100)} == {2, 3, UNOWNED}


# The published SipHash-1-3 vectors for the key 00 to 0f, and the messages 00 01 02 ...
@pytest.mark.parametrize(("size", "hashed"), [(8, 0x369095118D299A8E), (24, 0xF464AEB267349C8C)])
def test_the_hash_is_siphash_1_3(size: int, hashed: int) -> None:
    assert _native.session_hash(HASH_KEY, bytes(range(size))) == hashed


def test_keys_are_packed_as_the_c_struct_lays_them_out() -> None:
    assert _native.pack_key4(b"\x01\x02\x03\x04", 0x1234, 0x0506) == bytes.fromhex(
        "0102030412340605"
    )
    address = bytes(range(16))
    assert _native.pack_key6(address, 0x1234, 0x0506) == address + bytes.fromhex("1234060500000000")


@pytest.mark.parametrize(
    ("pack", "address"), [(_native.pack_key4, bytes(4)), (_native.pack_key6, bytes(16))]
)
def test_wrong_address_lengths_ports_and_slots_are_refused(pack, address) -> None:
    with pytest.raises(ValueError, match=f"expected {len(address)}"):
        pack(address + b"x", 1, 1)
    with pytest.raises(ValueError, match="port is 65536"):
        pack(address, 65536, 1)
    with pytest.raises(ValueError, match="slot is -1"):
        pack(address, 1, -1)


class TableAgainstDict(RuleBasedStateMachine):
    """Checks that any sequence of changes has the same result in the table as in a dict."""

    def __init__(self) -> None:
        super().__init__()
        self.owners, self.table = make(4, 14)
        self.model: dict[bytes, Entry] = {}
        self.epochs = dict.fromkeys(HOSTS, 0)
        self.evicted = 0

    keys = st.integers(0, 50).map(key4)
    hosts = st.sampled_from(list(HOSTS))

    @rule(key=keys, owner=hosts, linger=st.booleans(), clock=st.integers(0, MASK64))
    def put(self, key: bytes, owner: int, linger: bool, clock: int) -> None:
        flags = LINGER if linger else 0
        self.table.put(key, owner, flags=flags, opened_at=clock, position=3, now_ms=9)
        began = 9 if linger else 0
        self.model[key] = Entry(owner, flags, self.epochs[owner], clock, 3, began)

    @rule(key=keys)
    def remove(self, key: bytes) -> None:
        assert self.table.remove(key) == (self.model.pop(key, None) is not None)

    @rule(key=keys)
    def mark_unowned(self, key: bytes) -> None:
        before = self.model.get(key)
        free = before is None or before.owner == UNOWNED or before.flags == LINGER
        assert self.table.mark_unowned(key, 5) == free
        if free:
            self.model[key] = Entry(UNOWNED, 0, 0, 0, 0, 5)

    @rule(host=hosts)
    def void(self, host: int) -> None:
        self.owners.void(host)
        self.epochs[host] = (self.epochs[host] + 1) % 256
        self.model = {key: entry for key, entry in self.model.items() if entry.owner != host}

    @precondition(lambda self: self.model)
    @rule(buckets=st.integers(1, 40))
    def sweep_what_is_void(self, buckets: int) -> None:
        self.table.sweep(buckets, 10, linger_ms=1000, unowned_ms=1000)

    def drop_evicted(self) -> None:
        """A new entry may take the slot of one that lingers or has no owner."""
        gone = [key for key in self.model if self.table.get(key) is None]
        assert len(gone) <= self.table.evicted - self.evicted
        self.evicted = self.table.evicted
        for entry in map(self.model.pop, gone):
            assert entry.flags == LINGER or entry.owner == UNOWNED

    @invariant()
    def agrees(self) -> None:
        self.drop_evicted()
        keys = [key4(number) for number in range(51)]
        expected = [self.model[key].owner if key in self.model else ABSENT for key in keys]
        assert list(self.table.find_burst(b"".join(keys))) == expected
        assert all(self.table.get(key) == self.model.get(key) for key in keys)
        assert len(self.table) >= len(self.model)


TableAgainstDict.TestCase.settings = settings(max_examples=examples(40), stateful_step_count=40)
test_the_table_agrees_with_a_dict = TableAgainstDict.TestCase


FILL = 0.8  # the load factor that a table reaches without refusing an insert


@pytest.mark.parametrize("sessions", [1, 51, 52, 1000, 1_000_000, 1_100_000, SESSIONS_MAX])
def test_a_table_is_no_larger_than_its_sessions_need(sessions: int) -> None:
    buckets = buckets_for(sessions)
    assert SessionTable.required_bytes(4, buckets) > 0
    assert sessions <= buckets * 4 * FILL
    assert buckets == 16 or sessions > (buckets - 2) * 4 * FILL


def test_dead_owners_entries_are_invalid_at_once_and_never_return() -> None:
    owners, table = make(4, 64)
    table.put(key4(1), 1)
    table.put(key4(2), 2)
    for _ in range(600):
        owners.void(1)
        assert table.get(key4(1)) is None
        assert table.find_burst(key4(1) + key4(2)).tolist() == [ABSENT, 2]
    assert len(table) == 1


def test_entries_of_the_previous_epoch_count_until_they_are_dropped() -> None:
    owners, table = make()
    table.put(key4(1), 1)
    owners.new_epoch(1)
    table.put(key4(2), 1)
    assert table.find_burst(key4(1) + key4(2)).tolist() == [1, 1]
    owners.drop_previous(1)
    assert table.find_burst(key4(1) + key4(2)).tolist() == [ABSENT, 1]
    owners.void(1)
    owners.new_epoch(1)
    assert table.find_burst(key4(1) + key4(2)).tolist() == [ABSENT, ABSENT]


def test_previous_epochs_do_not_return_when_the_epoch_wraps() -> None:
    owners, table = make()
    table.put(key4(1), 1)
    owners.new_epoch(1)
    for _ in range(600):
        owners.new_epoch(1)
        assert table.get(key4(1)) is None


def test_owner_states_match_the_c_struct() -> None:
    memory = bytearray(_native.OWNER_STATES_BYTES)
    owners = OwnerStates(memory)
    assert owners.state(0) == (0, 0, 0xFFFF)
    owners.activate(2)
    owners.new_epoch(2)
    owners.set_template(2, 513)
    assert owners.state(2) == (1, 3, 513)
    assert memory[16:24] == bytes.fromhex("01 03 0102 00000000")
    assert OwnerStates(memory).state(2) == (1, 3, 513)
    owners.set_template(2, None)
    owners.deactivate(2)
    assert owners.state(2) == (1, 2, 0xFFFF)
    assert not owners.is_active(2)


def test_a_table_in_given_memory_is_adopted_with_its_entries() -> None:
    memory = bytearray(SessionTable.required_bytes(4, 64))
    owners, table = make(4, 64, memory=memory)
    table.put(key4(1), 1, opened_at=5)
    del table
    gc.collect()
    adopted = SessionTable(4, 64, owners, memory=memory, adopt=True)
    entry = adopted.get(key4(1))
    assert entry is not None
    assert (entry.owner, entry.opened_at, len(adopted)) == (1, 0, 1)
    fresh = SessionTable(4, 64, owners, memory=memory)
    assert (fresh.get(key4(1)), len(fresh)) == (None, 0)
    with pytest.raises(OSError, match="clean"):
        SessionTable(4, 64, owners, memory=bytearray(len(memory)), adopt=True)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda o, t: t.put(bytes(7), 1), "key is 7 bytes, expected 8"),
        (lambda o, t: t.get(bytes(24)), "key is 24 bytes, expected 8"),
        (lambda o, t: t.remove(b""), "key is 0 bytes, expected 8"),
        (lambda o, t: t.put(bytes(8), 65001), "host is 65001, expected 0..65000"),
        (lambda o, t: t.put(bytes(8), ABSENT), "host is 65534"),
        (lambda o, t: t.put(bytes(8), 1, flags=0x80), "flags is 128"),
        (lambda o, t: t.put(bytes(8), 1, position=-1), "-1 is negative"),
        (lambda o, t: t.find_burst(bytes(9)), "multiple of 8"),
        (lambda o, t: t.sweep(0, 0, linger_ms=1, unowned_ms=1), "buckets is 0"),
        (lambda o, t: o.void(-1), "host is -1"),
        (lambda o, t: o.activate(UNOWNED), "host is 65535"),
        (lambda o, t: o.set_template(1, 65535), "template index is 65535"),
        (lambda o, t: OwnerStates(bytearray(8)), "expected 524288"),
        (lambda o, t: SessionTable(5, 64, o), "expected family 4 or 6"),
        (lambda o, t: SessionTable(4, 65, o), "even number"),
        (lambda o, t: SessionTable(4, 1 << 27, o), "even number"),
        (lambda o, t: SessionTable(4, 64, o, memory=bytearray(64)), "at least 4160"),
        (lambda o, t: SessionTable(4, 64, o, hash_key=b"short"), "hash key is 5 bytes"),
        (lambda o, t: SessionTable(4, 64, o, adopt=True), "needs memory="),
    ],
)
def test_bad_arguments_are_value_errors_that_name_what_is_expected(call, message) -> None:
    with pytest.raises(ValueError, match=message):
        call(*make())


def test_read_only_memory_is_refused() -> None:
    owners, _ = make()
    with pytest.raises((BufferError, ValueError)):
        SessionTable(4, 64, owners, memory=bytes(SessionTable.required_bytes(4, 64)))


def test_new_sessions_evict_lost_ones_only_if_both_buckets_are_full() -> None:
    """A quarter of 100,000 sessions lose their host, and their clients reconnect."""
    owners, table = make(4, buckets_for(200_000))
    for number in range(100_000):
        table.put(number.to_bytes(8, "big"), 1 + number % 4)
    owners.lose(4)
    owners.set_fate(4, HOLD)
    for number in range(100_000, 125_000):
        table.put(number.to_bytes(8, "big"), 1)
    assert len(table.keys_of(4, lost=True)) // 8 > 24_000
