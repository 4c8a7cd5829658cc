# SPDX-License-Identifier: BSD-2-Clause
"""Tests counter snapshots: sums over CPUs, differences, and the list in csrc/packet/stats.h."""

from __future__ import annotations

import inspect
import json
import pickle
import re
from dataclasses import FrozenInstanceError
from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyxdp_gossip.forward.stats import (
    COUNTERS,
    NAMES,
    SENTENCES,
    VERDICTS,
    ServiceCounts,
    Statistics,
)
from pyxdp_gossip.session import Service
from tools.counters_stub import STUB, stub
from tools.paths import ROOT

HEADER = ROOT / "csrc" / "packet" / "stats.h"
U64 = st.integers(0, 2**64 - 1)
ROWS = st.integers(1, 4).flatmap(
    lambda cpus: st.lists(
        st.lists(U64, min_size=cpus, max_size=cpus), min_size=len(NAMES), max_size=len(NAMES)
    )
)


def numbered(cpus: int) -> list[list[int]]:
    """Returns a different value for each counter and CPU."""
    return [[100 * index + cpu for cpu in range(cpus)] for index in range(len(NAMES))]


def test_counter_names_match_the_header_in_order() -> None:
    rows = re.findall(r"^\tX\((\w+), (?:(PASS|DROP|TX), )?\"(.+)\"\)", HEADER.read_text(), re.M)
    assert [(name, action.lower(), sentence) for name, action, sentence in rows] == list(COUNTERS)
    assert len(set(NAMES)) == len(NAMES)


def test_only_verdicts_have_an_action() -> None:
    assert set(VERDICTS.values()) == {"pass", "drop", "tx"}
    assert "handed_over" not in VERDICTS


@given(ROWS)
def test_a_snapshot_adds_up_what_each_cpu_counted(rows: list[list[int]]) -> None:
    snapshot = Statistics.from_per_cpu(rows)
    assert dict(snapshot.counters) == {name: sum(rows[i]) for i, name in enumerate(NAMES)}


@pytest.mark.parametrize("cpus", [0, 1, 3])
def test_snapshot_accepts_any_number_of_cpus(cpus: int) -> None:
    snapshot = Statistics.from_per_cpu(numbered(cpus))
    assert snapshot[NAMES[2]] == sum(numbered(cpus)[2])


@pytest.mark.parametrize("count", [0, len(NAMES) - 1, len(NAMES) + 1])
def test_another_number_of_counters_is_refused(count: int) -> None:
    with pytest.raises(ValueError, match="counters, expected"):
        Statistics.from_per_cpu([[0]] * count)


def test_frames_is_the_sum_of_the_verdict_counters() -> None:
    ones = Statistics(dict.fromkeys(NAMES, 1))
    assert ones.frames == len(VERDICTS)
    assert Statistics({name: int(name not in VERDICTS) for name in NAMES}).frames == 0
    for name in VERDICTS:
        assert Statistics({other: int(other == name) for other in NAMES}).frames == 1


@given(ROWS)
def test_since_returns_the_difference_between_snapshots(rows: list[list[int]]) -> None:
    earlier = Statistics.from_per_cpu(numbered(2))
    grown = zip(NAMES, rows, strict=True)
    later = Statistics({name: earlier[name] + sum(row) for name, row in grown})
    risen = later.since(earlier)
    assert dict(risen.counters) == dict(Statistics.from_per_cpu(rows).counters)
    assert later.frames == earlier.frames + risen.frames


def test_since_the_same_snapshot_is_zero() -> None:
    snapshot = Statistics.from_per_cpu(numbered(2))
    assert set(snapshot.since(snapshot).counters.values()) == {0}


def test_snapshot_is_frozen_and_refuses_unknown_names() -> None:
    snapshot = Statistics.from_per_cpu(numbered(1))
    with pytest.raises(KeyError):
        snapshot["no_such_counter"]
    with pytest.raises(FrozenInstanceError):
        snapshot.counters = {}  # type: ignore[misc]
    with pytest.raises(FrozenInstanceError):
        snapshot.stray_forwarded = 1  # type: ignore[misc]
    with pytest.raises(FrozenInstanceError):
        del snapshot._counts
    assert not hasattr(snapshot, "__dict__")


def test_each_counter_is_an_attribute_with_its_sentence() -> None:
    snapshot = Statistics.from_per_cpu(numbered(3))
    for name in NAMES:
        assert getattr(snapshot, name) == snapshot[name]
        assert (inspect.getdoc(getattr(Statistics, name)) or "").startswith(SENTENCES[name])


def test_the_attributes_of_the_stub_are_those_of_the_header() -> None:
    assert STUB.read_text() == stub(), "run `make stubs`"


def test_a_snapshot_is_a_mapping_in_the_order_of_the_header() -> None:
    snapshot = Statistics.from_per_cpu(numbered(2))
    assert list(snapshot) == list(NAMES)
    assert dict(snapshot) == snapshot.as_dict() == json.loads(json.dumps(snapshot.as_dict()))
    snapshot.as_dict()["stray_forwarded"] = -1
    assert snapshot == Statistics(snapshot) == pickle.loads(pickle.dumps(snapshot))
    assert hash(snapshot) == hash(Statistics(snapshot))
    assert snapshot != snapshot.since(snapshot)
    assert repr(Statistics.from_per_cpu([[int(i == 1)] for i in range(len(NAMES))])) == (
        f"Statistics({NAMES[1]}=1)"
    )


def test_missing_counter_is_0_and_an_unknown_counter_is_refused() -> None:
    saved = dict.fromkeys(NAMES[1:], 7)
    assert Statistics(saved).as_dict() == {NAMES[0]: 0} | saved
    assert Statistics({}).frames == 0
    with pytest.raises(ValueError, match="unknown counters: no_such_counter"):
        Statistics(saved | {"no_such_counter": 0})


def test_snapshot_has_counts_per_service() -> None:
    web, mail = (Service(ip_address("198.51.100.1"), port, "tcp") for port in (443, 25))
    rows = numbered(2)
    earlier = Statistics.from_per_cpu(rows, {web: ServiceCounts(3, 1)})
    later = Statistics.from_per_cpu(rows, {web: ServiceCounts(5, 1), mail: ServiceCounts(0, 2)})
    assert later.since(earlier).services == {web: ServiceCounts(2, 0), mail: ServiceCounts(0, 2)}
    assert earlier != later == Statistics(later) == pickle.loads(pickle.dumps(later))
    assert Statistics.from_per_cpu(rows).services == {}
