# SPDX-License-Identifier: BSD-2-Clause
"""Tests to which size a session table grows, and which limits apply."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from pyxdp_gossip._native import SessionTable, buckets_for
from pyxdp_gossip.agent.dataplane.maps.table_memory import memory_limit
from pyxdp_gossip.agent.sessions import table_sizes
from pyxdp_gossip.agent.sessions.table_sizes import TableSizes, larger_size
from pyxdp_gossip.config.config import INITIAL_SESSIONS, Config
from pyxdp_gossip.session import Service

MIB = 1 << 20
BUCKETS = {family: buckets_for(sessions) for family, sessions in INITIAL_SESSIONS.items()}


def test_table_grows_to_twice_its_open_sessions() -> None:
    assert larger_size(4, 900_000, BUCKETS, 1024 * MIB) == buckets_for(1_800_000)


def test_both_tables_share_the_memory_limit() -> None:
    size = larger_size(4, 5_000_000, BUCKETS, 100 * MIB)
    assert size is not None
    assert 100 * MIB - 256 < size * 128 + BUCKETS[6] * 192 <= 100 * MIB


def test_table_stays_if_the_limit_leaves_less_than_a_quarter_more() -> None:
    assert larger_size(4, 5_000_000, BUCKETS, 60 * MIB) is None


@pytest.mark.parametrize(
    ("listing", "file"),
    [
        ("0::/pods/agent\n", "pods/memory.max"),
        ("0::/\n", "memory.max"),
        ("5:cpu:/\n4:memory:/pods/agent\n0::/\n", "memory/pods/agent/memory.limit_in_bytes"),
    ],
)
def test_limit_is_a_quarter_of_the_cgroups(tmp_path: Path, listing: str, file: str) -> None:
    (tmp_path / "own").write_text(listing)
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text("max\n")
    assert memory_limit(tmp_path, tmp_path / "own") > 16 * MIB
    (tmp_path / file).write_text(f"{64 * MIB}\n")
    assert memory_limit(tmp_path, tmp_path / "own") == 16 * MIB


def test_only_a_table_without_a_configured_size_grows() -> None:
    def table(**sizes: int):
        tables = {"table": sizes}
        return Config.lan(interface="eth0", services=[], insecure=True, tables=tables).table

    assert [table().grows(family) for family in (4, 6)] == [True, True]
    as_default = table(sessions_v4=INITIAL_SESSIONS[4])
    assert [as_default.grows(family) for family in (4, 6)] == [False, True]
    assert not replace(table(), sessions_v6=1000).grows(6)


def test_table_grows_once_for_members_that_appear_one_after_another(monkeypatch) -> None:
    monkeypatch.setattr(TableSizes, "_memory_limit", lambda _self: 4096 * MIB)
    context, announced = Mock(), [0]
    context.dataplane.growth = None
    context.dataplane.maps.tables = {4: Mock(open_sessions=1000)}
    context.dataplane.settings = Mock(sessions_max=INITIAL_SESSIONS, buckets=BUCKETS)
    sizes = TableSizes(context, lambda: announced[0])
    for tick in range(1, 13):
        announced[0] = min(tick, 10) * 2_000_000
        assert not sizes.make_room(100_000, tick * 100_000_000)
    context.dataplane.begin_growth.assert_called_once_with(4, buckets_for(40_000_000))


@pytest.mark.parametrize("announced", [0, 1_000_000])
def test_large_table_is_faulted_in_by_steps_only_for_a_busy_pop(monkeypatch, announced) -> None:
    monkeypatch.setattr(table_sizes, "STEP_S", 0)
    context = Mock(**{"config.table.grows.return_value": False})
    context.dataplane.maps.tables = {4: SessionTable(sessions=table_sizes.PREFAULT_SLOTS_MIN)}
    context.dataplane.settings.services = {Service.parse("198.51.100.1:443"): 0}
    sizes = TableSizes(context, lambda: announced)
    steps = next(step for step in range(100) if sizes.make_room(announced, 0))
    assert steps >= 15 if announced else steps == 0
