# SPDX-License-Identifier: BSD-2-Clause
"""Tests that iteration yields the keys that were valid at its start, whatever changes meanwhile."""

import weakref
from itertools import islice

import pytest

import pyxdp_gossip as xg
from tests.numbered import OWNER, fill, key
from tests.unit.native.record_host import OPEN, Host

SESSIONS = 1000  # An iterator needs many steps for these.


def keys(family, count=SESSIONS):
    return [key(family, number) for number in range(count)]


def grow(table, memory=None):
    table.begin_growth(table.capacity, memory)
    assert table.continue_growth(table.capacity)
    table.finish_growth()


CHANGES = {
    "nothing": lambda table: None,
    "put": lambda table: fill(table, range(SESSIONS, 2 * SESSIONS)),
    "put_burst": lambda table: table.put_burst(b"".join(keys(table.family, 2 * SESSIONS)), OWNER),
    "remove": lambda table: [table.remove(each) for each in keys(table.family)],
    "remove_idle": lambda table: (table.remove_idle(), table.remove_idle()),
    "growth": grow,
    "close": lambda table: table.close(),
    "deactivate": lambda table: table.owners.deactivate(OWNER),
    "void": lambda table: table.owners.void(OWNER),
}


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize("change", CHANGES)
def test_iterators_yield_each_earlier_key_once_after_a_change(family, change):
    table = fill(xg.SessionTable(family, sessions=2 * SESSIONS), range(SESSIONS))
    iterators = {taken: iter(table) for taken in (0, 1, 64, 500, SESSIONS)}
    begun = {taken: list(islice(iterator, taken)) for taken, iterator in iterators.items()}
    CHANGES[change](table)
    for taken, iterator in iterators.items():
        assert sorted([*begun[taken], *iterator]) == keys(family)
        assert list(iterator) == []


@pytest.mark.parametrize("count", [0, 1, 63, 64, 65, 128])
def test_iteration_ends_after_the_last_key(count):
    assert sorted(fill(xg.SessionTable(sessions=SESSIONS), range(count))) == keys(4, count)


def test_iterator_ignores_later_records_of_an_ownership_log():
    host = Host(3)
    before = iter(host.table4)
    host.absorb((OPEN, (bytes(4), 1, 0)))
    between = iter(host.table4)
    host.receive(4, (OPEN, (bytes(4), 2, 0)))
    assert [len(list(each)) for each in (before, between, host.table4)] == [0, 1, 2]


@pytest.mark.parametrize("has_grown", [False, True])
def test_iterator_ignores_another_writer_of_the_memory(has_grown):
    memory = bytearray(xg.SessionTable.required_bytes(4, 64))
    table = xg.SessionTable(4, 16) if has_grown else xg.SessionTable(4, 64, memory=memory)
    if has_grown:
        grow(table, memory)
    iterator = iter(fill(table, [0]))
    fill(xg.SessionTable(4, 64, memory=memory, adopt=True), [1])
    assert list(iterator) == keys(4, 1)


def test_iterator_ignores_another_writer_of_the_owner_states():
    memory = bytearray(xg._native.OWNER_STATES_BYTES)
    table = fill(xg.SessionTable(4, 16, xg.OwnerStates(memory)), [0])
    iterator = iter(table)
    xg.OwnerStates(memory).activate(OWNER)
    assert (list(iterator), list(table)) == ([], keys(4, 1))


def test_table_does_not_keep_an_abandoned_iterator():
    table = fill(xg.SessionTable(sessions=SESSIONS), range(SESSIONS))
    iterator = iter(table)
    reference = weakref.ref(iterator)
    del iterator
    assert reference() is None
