# SPDX-License-Identifier: BSD-2-Clause
"""Tests frames without headroom for the outer headers, as gve and ixgbevf may deliver them."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from dataclasses import replace

import pytest
from scapy.layers.l2 import Dot1Q

from pyxdp_gossip.agent.dataplane.runtime import xsk_control
from tests import bpf_builds, c_programs
from tests.golden.cutting import cut_rows
from tests.golden.fragmenting import fragmented_rows
from tests.golden.packets import Golden, ethernet, ip, plain_rows, tcp
from tests.golden.tunnel import tunnelled
from tests.golden.world import State, golden_world
from tests.kernel.dataplane_fixture import STANDING_BY, HostUnderTest, Pair, host_under_test
from tests.kernel.golden_link import (
    Link,
    client_fragments,
    linked,
    receive_later,
    send,
    verdict_counts,
)
from tests.kernel.xdp.odd_buffers import META_MAX, run_with_layout
from tests.model.data_path import run
from tests.unit.linux.driver_tables import rows_of
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

SENT = ("stray_forwarded", "miss_flooded", "icmp_forwarded", "icmp_flooded")


def row(ending: str) -> Golden:
    return next(
        row for row in plain_rows() if row.ending == ending and row.flood and row.agent_alive
    )


def run_without_headroom(
    host: HostUnderTest, frame: bytes, metadata_len: int = META_MAX
) -> tuple[str, list[str]]:
    """Runs a frame with reduced headroom, and returns the action and the counters that rose.

    Args:
        metadata_len: the number of headroom bytes that are already in use.
    """
    program, ifindex = host.plane.maps.program_fd("xg_redirect"), host.plane.uplinks[0].link.index
    before = host.plane.reports.statistics()
    try:
        action, _ = host.namespace.run(run_with_layout, program, frame, ifindex, None, metadata_len)
    except OSError as error:
        if error.errno == errno.EINVAL:
            pytest.skip("this kernel's test runs take no more than 32 bytes of metadata")
        raise
    risen = host.plane.reports.statistics().since(before).as_dict()
    return action, [name for name, count in risen.items() if count]


@pytest.mark.parametrize("plane", [{"plane": "xsk"}, STANDING_BY], ids=["xsk", "xdp"])
def test_loop_sends_frames_without_headroom(pair: Pair, plane: dict, monkeypatch) -> None:
    monkeypatch.setattr(xsk_control, "delivers_xdp_tx", lambda _: True)
    with host_under_test(pair[0], **plane, mode="copy") as host:
        host.set_flood()
        pair[0].run(host.plane.attach_packets)
        assert host.plane.program_config.stands_by == (plane is STANDING_BY)
        for number, ending in enumerate(SENT, 1):
            action, counted = run_without_headroom(host, row(ending).frame)
            assert action == "redirect", ending
            assert "no_headroom" not in counted, ending
            # The frame of a test run never reaches the loop. The loop gets no further frames until
            # it has noticed the loss.
            wait_for(
                lambda due=number: host.plane.reports.statistics().loop_lost == due, "its loss"
            )


def test_frame_without_headroom_is_dropped_and_counted_without_a_loop(pair: Pair) -> None:
    with host_under_test(pair[0], plane="xdp") as host:
        host.set_flood()
        action, counted = run_without_headroom(host, row("stray_forwarded").frame)
        assert (action, "no_headroom" in counted) == ("drop", True)


@pytest.mark.parametrize(
    ("driver", "left", "action"), [("ixgbevf", 64, "drop"), ("igb", 192, "tx"), ("ena", 256, "tx")]
)
def test_kernel_reserves_forty_bytes_of_a_drivers_headroom(
    pair: Pair, driver: str, left: int, action: str
) -> None:
    """A headroom of 64 bytes is too small for 44 bytes of headers. The docs list each driver."""
    headroom = left - 40
    assert rows_of(2)[driver].startswith(f" {headroom}")
    with host_under_test(pair[0], plane="xdp") as host:
        host.set_flood()
        assert (
            run_without_headroom(host, row("stray_forwarded").frame, META_MAX - headroom)[0]
            == action
        )


@pytest.fixture(scope="module")
def gve() -> Iterator[Link]:
    """Yields a link to a host whose frames start within the bytes that the kernel reserves."""
    built = bpf_builds.compiled(c_programs.PROGRAMS / "no_headroom.bpf.c")
    with bpf_builds.substituted({"redirect": built}), linked() as link:
        link.host.set_flood()
        yield link


@pytest.mark.parametrize("tags", [(), (Dot1Q(vlan=5),)], ids=["untagged", "tagged"])
def test_client_fragments_are_forwarded_without_headroom(gve: Link, tags: tuple[Dot1Q]) -> None:
    head = bytes(ethernet(*tags) / ip(4))[:-20]
    frames = [head + piece[14:] for piece in client_fragments(2500, 1000, State.OTHER)]
    world = replace(golden_world(), fragments={})
    expected = [run(world, frame)[1] for frame in frames]
    assert verdict_counts(send(gve, *frames)) == {"fragment_forwarded": 3}
    assert [receive_later(gve) for _ in frames] == expected


def test_oversized_packets_are_fragmented_without_headroom(gve: Link) -> None:
    for row in (*fragmented_rows(), *cut_rows()):
        assert verdict_counts(send(gve, row.frame)) == {"fragmented": 1}, row.description
        assert tuple(receive_later(gve) for _ in row.outputs) == row.outputs, row.description


def test_misdirected_packet_gets_its_new_headers_in_place(gve: Link) -> None:
    frame = tunnelled(ip(4) / tcp(State.ABSENT))
    verdict = gve.host.run(frame)
    assert verdict.ending == "misdirected_flooded"
    assert verdict.frame == run(golden_world(), frame)[1]
