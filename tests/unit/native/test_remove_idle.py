# SPDX-License-Identifier: BSD-2-Clause
"""Tests which entries `SessionTable.remove_idle` removes."""

import pytest

import pyxdp_gossip as xg
from tests.numbered import ack, fill, forwarder_on, key, syn


def use(forwarder, family, numbers):
    for number in numbers:
        assert forwarder.forward([ack(family, number)])[0][0] == "stray_forwarded"


def test_exactly_the_idle_ones_of_100000_entries_go(family):
    table = fill(xg.SessionTable(family, sessions=100_000), range(100_000))
    busy = range(0, 100_000, 20)
    assert table.remove_idle() == 0
    use(forwarder_on(table), family, busy)
    assert table.remove_idle() == 95_000
    assert set(table) == {key(family, number) for number in busy}
    assert (table.remove_idle(), len(table)) == (5000, 0)


def test_puts_and_syns_count_as_use_but_lookups_do_not():
    table = fill(xg.SessionTable(sessions=100), range(3))
    forwarder, entry = forwarder_on(table, pass_syns=True), table[key(4, 2)]
    table.remove_idle()
    fill(table, [0])
    forwarder.forward([syn(4, 1)])
    assert table[key(4, 2)] == entry
    assert table.find_burst(key(4, 2))[0] == forwarder.explain(ack(4, 2)).owner == entry.owner
    table.remove_idle()
    assert set(table) == {key(4, 0), key(4, 1)}


@pytest.mark.parametrize("slots", [1, 7, 64, 100, 10**12])
def test_steps_remove_no_entry_in_use_while_others_displace_it(family, slots):
    table, busy = xg.SessionTable(family, 64), range(100)
    forwarder, others = forwarder_on(fill(table, busy)), iter(range(100, 10**6))
    calls = max(1, table.capacity // slots)
    for _ in range(20):
        use(forwarder, family, busy)
        for _ in range(calls):
            table.remove_idle(slots)
            while len(table) < 220:
                fill(table, [next(others)])
    assert table.moves > 10
    for _ in range(2 * (calls + 1)):
        table.remove_idle(slots)
    assert len(table) == 0


def test_growth_keeps_busy_entries_and_brings_back_no_idle_one():
    table = fill(xg.SessionTable(4, 16), range(40))
    forwarder = forwarder_on(table)
    table.remove_idle()
    table.begin_growth(64)
    assert table.continue_growth(table.capacity)
    use(forwarder, 4, range(10))
    assert table.remove_idle() == 30
    use(forwarder, 4, range(10))
    table.finish_growth()
    assert (table.remove_idle(), len(table)) == (0, 10)
    use(forwarder, 4, range(4))
    assert table.remove_idle() == 6


def test_step_of_no_slots_or_of_seconds_is_refused():
    with pytest.raises(TypeError):
        xg.SessionTable(sessions=1).remove_idle(300.0)
    with pytest.raises(ValueError, match="slots is 0"):
        xg.SessionTable(sessions=1).remove_idle(0)
