# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the stray benchmark measures the right thing, but not how fast that is."""

import os
from typing import Any

import pytest

from bench.harness import result_file
from bench.packet import host_packets, stray, xdp
from bench.page.sections import FORWARDING, PACKETS
from bench.table import loop
from bench.veth import backlog, planes, rounds, standalone
from tests.kernel.bench.leftovers import stale_resources

pytestmark = pytest.mark.slow

WHATS = [stray.SYN, stray.SEGMENT, stray.HASH]


@pytest.fixture(scope="module")
def rows() -> list[dict[str, Any]]:
    # This raises an error if a run gets another verdict or a lookup finds nothing.
    return xdp.run(3, xdp.QUICK)


def test_strays_are_compared_with_a_lookup_in_the_kernels_lru_hash(
    rows: list[dict[str, Any]],
) -> None:
    compared = [row for row in rows if row.get("peer") == stray.LRU]
    names = [(row["order"], row["what"]) for row in compared]
    tcp = [(order, what) for order in stray.ORDERS for what in WHATS]
    udp = [(order, stray.DATAGRAM) for order in stray.ORDERS]
    first, first_udp = (f"{what}, {stray.FIRST}" for what in (stray.SEGMENT, stray.DATAGRAM))
    assert names == [("random", first), *tcp, ("random", first_udp), *udp]
    for row in compared:
        assert (row["peer"], row["entries"]) == ("LRU_HASH", xdp.QUICK.sessions)
        assert len(row["samples"]) == len(row["theirs_samples"]) == xdp.QUICK.rounds
        assert 0 < row["ratio_min"] <= row["ratio"] <= row["ratio_max"]
        assert row["raw"] > 0
        assert row["theirs_raw"] > 0
    aimed = [first, *WHATS[:2], first_udp, stray.DATAGRAM]
    assert [row["what"] for row in compared if "target" in row] == aimed
    assert len(result_file.identities(rows)) == len(rows)


def test_packets_of_a_busy_host_are_compared_with_a_stray(rows: list[dict[str, Any]]) -> None:
    found = {row["what"]: (row.get("peer"), row["entries"]) for row in rows}
    forwarded, *others = (kind.what for kind in host_packets.KINDS)
    assert {found[what] for what in others} == {(forwarded, *xdp.QUICK.own)}


def test_syn_through_the_stack_is_compared_without_hand_off(rows: list[dict[str, Any]]) -> None:
    (row,) = (row for row in rows if row["what"] == "SYN, program and stack")
    assert row["peer"] == "without hand_off"
    assert len(row["samples"]) == len(row["theirs_samples"]) == xdp.QUICK.syn_rounds


def test_planes_are_compared_by_cpu_time() -> None:
    (row,) = planes.run(1, planes.QUICK)  # This raises an error if a plane loses frames.
    assert row["ratio"] == pytest.approx(row["value"] / row["theirs"], rel=0.05)


@pytest.mark.full
def test_backlog_is_drained_by_a_loop_but_not_by_the_xdp_program() -> None:
    rows = backlog.run(1, rounds.QUICK)  # This raises an error if a frame does not come back.
    assert tuple((row["forwarder"], row["peer"]) for row in rows) == backlog.COMPARISONS
    draining = {row["forwarder"]: row.get("draining_ns") for row in rows}
    assert draining["ours-xdp-ipv6"] == 0 < draining["ours-xsk-ipv6"]
    assert draining["ours-python"] > 0
    assert list(dict(FORWARDING.named(rows))) == list(FORWARDING.lines)
    for row in rows:
        if row["peer"] == standalone.DPDK.name:
            assert row.get("note") == standalone.DPDK.missing()
            assert "note" in row or len(row["theirs_samples"]) == row["rounds"]
    assert os.sched_getscheduler(0) == os.SCHED_OTHER
    assert stale_resources(os.getpid()) == []


@pytest.mark.needs
def test_loop_in_memory_is_compared_with_a_header_copy() -> None:
    row = loop.measure(1000, 1, is_mixed=True)  # This raises if a frame is not forwarded.
    assert len(row["samples"]) == len(row["theirs_samples"]) > 1
    assert min(row["min"], row["theirs_min"]) > 0


def test_page_names_only_packets_that_are_measured(rows: list[dict[str, Any]]) -> None:
    assert {line["what"] for line in PACKETS.lines.values()} <= {row["what"] for row in rows}


@pytest.mark.full
def test_stray_benchmark_fails_if_runs_get_another_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    # This host owns every session, so no packet is a stray.
    monkeypatch.setattr(stray, "OWNERS", range(1, 2))
    with pytest.raises(RuntimeError, match="segment of a stray: 0 of 500 runs ended as they"):
        xdp.run(3, xdp.QUICK)
    assert stale_resources(os.getpid()) == []
