# SPDX-License-Identifier: BSD-2-Clause
"""Sends oversized TCP segments over a real link, to be cut by the loop or by the tc program."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final

import pytest
from scapy.packet import Raw

from tests.golden.cutting import DATA, cut_rows, pieces_of
from tests.golden.formats import Flavour, flavoured_world
from tests.golden.packets import encapsulated, ethernet, ip, tcp
from tests.golden.too_big import df, too_big_rows
from tests.golden.tunnel import tunnelled
from tests.golden.world import FLOOD, PEER, ROUTES, SMALL_MTU_PEER, VLAN_PEER, State, golden_world
from tests.kernel.cases import FORMATS, full
from tests.kernel.dataplane_fixture import opened
from tests.kernel.golden_link import MTU, Link, receive_later, send, verdict_counts
from tests.kernel.wire import wired_host
from tests.model.data_path import World, run
from tests.model.formats import GUE_IPV4
from tests.unit.forward.tunnel_formats import name_of

CUTTERS: Final = {
    "loop": {"plane": "xsk", "mode": "copy"},
    "generic loop": {"plane": "xsk", "mode": "skb"},
    "tc": {"plane": "xdp", "mode": "native"},
    "generic tc": {"plane": "xdp", "mode": "skb"},
}
SOURCE_PORT: Final = slice(34, 36)  # The source port of the outer UDP header, over IPv4.
RETRANSMIT_AFTER_S: Final = 0.11


@contextmanager
def cutting(cutter: str, world: World | None = None, **changes: Any) -> Iterator[Link]:
    """Yields a link to a host. Its clock is frozen, so that a late loop is not bypassed."""
    with wired_host(world, mtu=MTU, is_frozen=True, **CUTTERS[cutter], **changes) as (host, far):
        host.set_flood()
        host.namespace.run(host.plane.attach_packets)
        yield Link(host, far)


@pytest.fixture(scope="module", params=["loop", full("generic loop"), "tc", "generic tc"])
def cutter(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def link(cutter: str) -> Iterator[Link]:
    with cutting(cutter) as made:
        yield made


def check_rows(link: Link, cutter: str, flavour: Flavour) -> None:
    for row in cut_rows(flavour):
        link.host.forget_misses()
        risen = send(link, row.frame)
        assert verdict_counts(risen) == {row.ending: 1}, row.description
        assert ("handed_over" in risen) == ("loop" in cutter), row.description
        assert tuple(receive_later(link) for _ in row.outputs) == row.outputs, row.description


def test_each_golden_segment_leaves_in_its_pieces(link: Link, cutter: str) -> None:
    check_rows(link, cutter, GUE_IPV4)


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("flavour", FORMATS, ids=name_of)
def test_golden_segments_leave_in_their_pieces_in_each_format(
    cutter: str, flavour: Flavour
) -> None:
    with cutting(cutter, flavoured_world(flavour)) as link:
        check_rows(link, cutter, flavour)


def test_what_is_not_cut_gets_its_icmp_error(link: Link) -> None:
    rows = [row for row in too_big_rows() if "not cut" in row.description]
    assert rows
    for row in rows:
        link.check(row)


def test_misdirected_segment_is_flooded_in_pieces(link: Link, family: int) -> None:
    frame = tunnelled(df(family) / tcp(State.OWN) / Raw(DATA[:1540]))
    world = replace(golden_world(), sent=[])
    assert run(world, frame)[0] == "fragmented"
    assert verdict_counts(send(link, frame)) == {"fragmented": 1}
    assert [receive_later(link) for _ in range(2)] == world.sent


def check_retransmission(link: Link, family: int) -> int:
    """Checks the paths of a flow that retransmits. Returns how many pieces a loop has sent."""

    def ports(seq: int, length: int, count: int) -> set[bytes]:
        segment = tcp(State.OTHER)
        segment.seq = seq
        link.far.send(bytes(ethernet() / df(family) / segment / Raw(DATA[:length])))
        return {receive_later(link)[SOURCE_PORT] for _ in range(count)}

    link.host.forget_segments()
    before = link.host.plane.reports.statistics()
    (first,) = ports(100, 1540, 2)
    link.host.clock.advance(RETRANSMIT_AFTER_S)
    (second,) = ports(100, 1540, 2)
    assert second != first
    assert ports(1640, 10, 1) == ports(1650, 1540, 2) == {second}
    return link.host.plane.reports.statistics().since(before)["fragments_sent"]


def test_pieces_of_a_retransmission_take_its_new_path_and_avoid_the_loop(
    link: Link, cutter: str, family: int
) -> None:
    """A frozen loop would swallow the retransmissions."""
    assert check_retransmission(link, family) == (2 if "loop" in cutter else 0)


@pytest.mark.slow
@pytest.mark.linux61
def test_loop_cuts_a_retransmission_if_no_tc_program_can(family: int) -> None:
    with wired_host(mtu=MTU, is_frozen=True, **CUTTERS["loop"]) as (host, far):
        host.plane.attachments._split_secret = bytes(8)
        host.namespace.run(host.plane.attach_packets)
        assert check_retransmission(Link(host, far), family) == 6


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("length", [1450, 1540], ids=["for one path", "for all paths"])
def test_loop_cuts_each_copy_of_a_flood_for_its_own_path(family: int, length: int) -> None:
    headers, hosts = ip(family) / tcp(State.ABSENT), [PEER, VLAN_PEER, SMALL_MTU_PEER]
    frame = bytes(ethernet() / headers / Raw(DATA[:length]))
    with cutting("loop") as link:
        link.host.namespace.run(link.host.plane.peers.set_flood_copies, hosts)
        link.far.send(frame)
        for route in (FLOOD, *(ROUTES[host] for host in hosts)):
            fits = len(encapsulated(frame, FLOOD)) - 14 <= route.mtu
            for piece in [frame] if fits else pieces_of(headers, DATA[:length], 2):
                assert receive_later(link) == encapsulated(piece, route, FLOOD.mark)


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("mode", ["loop", "generic loop"])
def test_strays_are_cut_while_no_agent_runs(mode: str) -> None:
    rows = [row for row in cut_rows() if row.outputs[0][:6] != FLOOD.destination_mac]
    with cutting(mode) as link:
        host = link.host
        host.set_agent(False)
        host.namespace.run(host.plane.abandon)
        host.plane.close()
        try:
            # A repeated segment is no retransmission while the clock stands still.
            for row in rows:
                link.far.send(row.frame)
                sent = tuple(receive_later(link) for _ in row.outputs)
                assert sent == row.outputs, row.description
        finally:
            with opened(host) as after:  # It takes the programs over, and removes them at its end.
                host.namespace.run(after.plane.attach_program)
