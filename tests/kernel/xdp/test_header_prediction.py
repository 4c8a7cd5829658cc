# SPDX-License-Identifier: BSD-2-Clause
"""Compares the XDP program with a build of it that has no header prediction."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing

import pytest
from scapy.packet import Raw

from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.linux.bpf.libbpf import BpfObject, run_program
from tests import bpf_builds, c_programs
from tests.golden.packets import ethernet, ip, patched, tcp
from tests.golden.tunnel import tunnelled
from tests.golden.world import CLIENTS, OWN_HOST, State
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest
from tests.kernel.live_connection import Connection, numbers
from tests.model.data_path import Entry

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("family", [4, 6])]
ETH_LEN = 14


@pytest.fixture(scope="module")
def general(host: HostUnderTest) -> Iterator[BpfObject]:
    built = bpf_builds.compiled(c_programs.PROGRAMS / "unpredicted.bpf.c")
    maps = {
        name: bpf_map for name, bpf_map in host.plane.maps.by_name.items() if name != "next_program"
    }
    with (
        bpf_builds.substituted({"unpredicted": built}),
        closing(BpfObject("unpredicted", shared=maps)) as loaded,
    ):
        yield loaded


@pytest.fixture
def own(host: HostUnderTest, live: Connection, family: int) -> Iterator[Connection]:
    key = CLIENTS[family], live.client_port, TCP_SLOTS[family]
    host.put(*key, Entry(OWN_HOST))
    yield live
    host.remove(*key)


def damaged(frame: bytes, spared: range = range(0)) -> Iterator[bytes]:
    """Yields the frame in each length, and with each single bit flipped."""
    yield from (frame[:length] for length in range(ETH_LEN, len(frame) + 1))
    for at, byte in enumerate(frame):
        if at not in spared:
            yield from (patched(frame, at, bytes([byte ^ 1 << bit])) for bit in range(8))


def assert_same(host: HostUnderTest, general: BpfObject, frames: Iterable[bytes]) -> None:
    def result(fd: int, frame: bytes) -> object:
        host.forget_misses()
        host.forget_segments()
        before = host.plane.reports.statistics()
        run = run_program(fd, frame, ifindex=host.plane.uplinks[0].link.index)
        risen = host.plane.reports.statistics().since(before)
        return run.action, run.frame, [risen[name] for name in VERDICTS], risen.services

    def compare() -> None:
        ours, plain = (loaded.program_fd("xg_redirect") for loaded in (host.plane.maps, general))
        for frame in frames:
            assert result(ours, frame) == result(plain, frame), frame.hex()

    host.namespace.run(compare)


def is_predicted(general: BpfObject, frame: bytes) -> bool:
    return run_program(general.program_fd("only_predict"), frame).action == "pass"


def test_strays_get_the_same_result(host: HostUnderTest, general: BpfObject, family: int) -> None:
    def stray(state: State, size: int) -> bytes:
        return bytes(ethernet() / ip(family) / tcp(state) / Raw(bytes(size)))

    assert_same(host, general, [stray(state, size) for state in State for size in (0, 1400)])
    assert_same(host, general, damaged(stray(State.OTHER, 2)))
    host.forget_segments()
    assert is_predicted(general, stray(State.OTHER, 2))


def test_own_segments_get_the_same_result(
    host: HostUnderTest, general: BpfObject, own: Connection
) -> None:
    frame = own.segment("A")
    assert not is_predicted(general, frame)
    assert host.run(frame).ending == "passed_own"
    assert is_predicted(general, frame)
    assert_same(host, general, damaged(frame))


def test_received_strays_get_the_same_result(
    host: HostUnderTest, general: BpfObject, own: Connection
) -> None:
    """Only the socket lookup checks a segment's numbers exactly, so these are left intact."""
    sent = numbers(own.server).write_seq
    frame, ahead = (tunnelled(own.segment("A", ack=sent + n)[ETH_LEN:]) for n in (0, 1))
    verdicts = [verdict.ending for verdict in host.run_all([ahead, frame, ahead])]
    assert verdicts == ["misdirected_flooded", "delivered_stray", "delivered_stray"]
    assert_same(host, general, damaged(frame, spared=range(len(frame) - 16, len(frame) - 8)))
