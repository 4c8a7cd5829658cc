# SPDX-License-Identifier: BSD-2-Clause
"""Tests `repr` and `in` of the compiled classes."""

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
