# SPDX-License-Identifier: BSD-2-Clause
"""Tests `repr`, `in`, indexing and iteration of the compiled classes."""

import dataclasses
import pickle

import pytest

import pyxdp_gossip as xg


@pytest.mark.parametrize(("family", "key"), [(4, b"\1" * 8), (6, b"\1" * 24)])
def test_table_contains_what_get_finds(family: int, key: bytes) -> None:
    table = xg.SessionTable(family, 16)
    assert key not in table
    for owner in (0, 7, xg.UNOWNED):
        table.put(key, owner)
        assert key in table
        assert bytearray(key) in table
    assert repr(table) == f"<SessionTable IPv{family}, 1 of 64 slots used>"
    table.remove(key)
    assert key not in table
    with pytest.raises(ValueError, match="key"):
        assert key * 2 in table


def test_table_does_not_contain_the_session_of_an_inactive_host() -> None:
    table = xg.SessionTable(4, 16, xg.OwnerStates())
    table.put(b"\1" * 8, 7)
    assert b"\1" * 8 not in table


def test_forwarder_repr_names_its_host_and_tables() -> None:
    owners = xg.OwnerStates()
    table4, table6 = (xg.SessionTable(family, 16, owners) for family in (4, 6))
    forwarder = xg.Forwarder.build(3, "198.51.100.1:443", table4, table6, owners, {})
    assert repr(forwarder) == f"<Forwarder host 3, {table4!r}, {table6!r}>"


@pytest.mark.parametrize(("family", "size"), [(4, 8), (6, 24)])
def test_table_is_indexed_and_iterated_like_a_dict(family, size):
    table = xg.SessionTable(family, sessions=1000)
    owners = {number.to_bytes(size): number % 3 for number in range(1000)}
    for key, owner in owners.items():
        table.put(key, owner)
    table.owners.deactivate(0)
    with pytest.raises(KeyError):
        table[bytes(size)]
    valid = [(key, owner) for key, owner in owners.items() if owner]
    assert sorted((key, table[key].owner) for key in table) == valid
    for key in table:
        assert table.remove(key)
    assert list(table) == []


def test_entry_is_a_complete_frozen_dataclass():
    table = xg.SessionTable(sessions=1)
    table.owners.void(7)
    table.put(bytes(8), 7, flags=xg._native.LINGER, opened_at=2**64 - 1, position=4, now_ms=5)
    entry = table[bytes(8)]
    assert dataclasses.astuple(entry) == (7, xg._native.LINGER, 1, 2**64 - 1, 4, 5)
    assert pickle.loads(pickle.dumps(entry)) == dataclasses.replace(entry) == entry
    with pytest.raises(dataclasses.FrozenInstanceError):
        entry.owner = 8


def test_table_is_true_while_any_slot_is_used(tmp_path):
    writer = xg.SessionTable.open(tmp_path / "table", sessions=1)
    tables = writer, xg.SessionTable.open(tmp_path / "table", read_only=True)
    keys = [number.to_bytes(8) for number in range(writer.capacity // 2)]
    writer.put_burst(b"".join(keys), 7)
    writer.owners.deactivate(7)  # Invalid entries count, as for `len`.
    for key in keys:
        assert all(tables)
        writer.remove(key)
    assert not any(tables)
    for table in tables:
        table.close()
        with pytest.raises(ValueError, match="closed"):
            bool(table)


def test_private_owner_states_equal_those_with_every_host_activated():
    private, activated = xg.SessionTable(sessions=1).owners, xg.OwnerStates()
    for host in range(xg._native.HOST_MAX + 1):
        activated.activate(host)
        assert private.state(host) == activated.state(host)


def test_full_table_names_itself_and_the_remedy():
    with pytest.raises(OSError, match=r"Errno 28.*session table.*sessions="):
        xg.SessionTable(sessions=1).put_burst(b"".join(n.to_bytes(8) for n in range(99)), 7)


def test_datagram_refuses_arguments():
    with pytest.raises(TypeError):
        xg.Datagram(b"payload")
