# SPDX-License-Identifier: BSD-2-Clause
"""Sends the golden packets over a real link through the XDP program and the AF_XDP loop."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.golden.packets import Golden, encapsulated
from tests.golden.too_big import too_big_rows
from tests.golden.world import OWN_MAC, PEER, ROUTES, VLAN_PEER
from tests.kernel import golden_link
from tests.kernel.golden_link import HANDED_OVER, ROWS, Link, gets_icmp_error, linked
from tests.model.parser import parse
from tests.mutations import ETHERNET_BYTES
from tests.waiting import wait_for

link = golden_link.link

FLOODED = ("miss_flooded", "misdirected_flooded")
MARK_AT = 13  # The offset of the mark from the start of the outer UDP header.
UDP_AND_GUE = 8 + 16


@pytest.mark.parametrize("alive", [True, False], ids=["agent alive", "agent dead"])
def test_xdp_and_loop_match_the_golden_packets(link: Link, alive: bool) -> None:
    link.host.set_agent(alive)
    for row in ROWS:
        if row.agent_alive != alive or len(row.frame) < ETHERNET_BYTES:
            continue
        risen = link.check(row)
        is_for_loop = row.ending in HANDED_OVER or is_big_stray(row)
        assert risen.get("handed_over", 0) == (is_for_loop and "fragment" not in row.description)


def is_big_stray(row: Golden) -> bool:
    """Returns whether the row is a stray that turns out too big when it is encapsulated."""
    is_big = row.ending == "too_big" or gets_icmp_error(row)
    return is_big and "flood" not in row.description.lower() and "SYN" not in row.description


def copy_for(row: Golden, host: int) -> bytes:
    """Returns the unicast copy of a flood, for a host that no flood group reaches."""
    inner = row.output[parse(row.output).l4 + UDP_AND_GUE :]
    ethernet = bytes(12) + (b"\x08\x00" if inner[0] >> 4 == 4 else b"\x86\xdd")
    # The copy has the same mark as the flood to the group.
    mark = row.output[parse(row.output).l4 + MARK_AT]
    return encapsulated(ethernet + inner, ROUTES[host], mark)


def test_loop_copies_floods_to_hosts_outside_the_group(link: Link) -> None:
    link.host.set_agent(True)
    link.host.namespace.run(link.host.plane.peers.set_flood_copies, [PEER])
    try:
        rows = [row for row in ROWS if row.ending in FLOODED and row.agent_alive]
        assert {row.ending for row in rows} == set(FLOODED)
        for row in rows:
            before = link.host.plane.reports.statistics()
            link.check(row)
            assert link.far.receive_tunnelled(OWN_MAC) == copy_for(row, PEER), row.description
            risen = link.host.plane.reports.statistics().since(before)
            assert (risen["handed_over"], risen["flood_copies"]) == (1, 1)
    finally:
        link.host.namespace.run(link.host.plane.peers.set_flood_copies, [])


def test_without_a_group_each_host_gets_a_copy_of_each_flood() -> None:
    hosts = (PEER, VLAN_PEER)  # The hosts are in the order of their ids.
    with linked("copy", flood_group=None) as link:
        link.host.namespace.run(link.host.plane.program_config.set_own_mac, OWN_MAC)
        link.host.namespace.run(link.host.plane.peers.set_flood_copies, hosts[::-1])
        link.host.set_agent(True)
        rows = [row for row in ROWS if row.ending in FLOODED and row.agent_alive]
        for row in rows:
            if row.ending == "miss_flooded":
                explanation = link.host.namespace.run(link.host.plane.queries.explain, row.frame)
                assert (explanation.ending, explanation.output) == (row.ending, copy_for(row, PEER))
            risen = link.check(replace(row, output=copy_for(row, PEER)))
            assert risen["handed_over"] == 1
            assert link.far.receive_tunnelled(OWN_MAC) == copy_for(row, VLAN_PEER)
        assert link.host.plane.reports.statistics().flood_copies == len(rows)


def test_loop_obeys_the_rate_limit_for_icmp_errors() -> None:
    frames = [row.frame for row in too_big_rows() if gets_icmp_error(row) and is_big_stray(row)]
    with linked("copy", too_big_rate_pps=1) as link:
        link.host.set_flood()
        link.host.set_agent(True)
        for frame in frames:
            link.host.forget_segments()
            link.far.send(frame)

        def all_ended() -> bool:
            counted = link.host.plane.reports.statistics()
            return counted.too_big + counted.too_big_answered == len(frames)

        wait_for(all_ended, "all frames to end")
        counted = link.host.plane.reports.statistics()
        assert 0 < counted.too_big_answered < counted.handed_over


def test_frame_lost_before_the_loop_does_not_stop_the_loop(link: Link) -> None:
    link.host.set_agent(True)
    stray = next(row for row in ROWS if row.ending == "stray_forwarded")
    before = link.host.plane.reports.statistics().loop_lost
    # A test run redirects the frame, but the loop never receives it.
    link.host.forget_segments()
    link.host.run_unchecked([stray.frame])
    wait_for(
        lambda: link.host.plane.reports.statistics().loop_lost == before + 1, "it counts as lost"
    )
    assert link.check(stray).get("handed_over") == 1


@pytest.mark.slow
def test_loop_that_never_receives_its_frames_stops_itself() -> None:
    """This happens on Azure, where hv_netvsc runs the program on another device's queues.

    The kernel delivers to an AF_XDP socket only the frames that arrived on the socket's own queue.
    """
    stray = next(row for row in ROWS if row.ending == "stray_forwarded")
    with linked("copy") as link:
        link.host.set_agent(True)
        plane = link.host.plane
        for number in range(1, 6):
            plane.xsk.check(None)
            # A test run redirects the frame, but the loop never receives it.
            link.host.forget_segments()
            link.host.run_unchecked([stray.frame])
            wait_for(lambda due=number: plane.reports.statistics().loop_lost == due, "its loss")

        wait_for(lambda: plane.forwarding == "xdp", "the end of the loop")
        plane.xsk.check(None)
        assert plane.xsk.loops
        assert plane.xsk.loops.missing
        assert plane.xsk.loops.missing.reason.endswith("no frames")
        assert not plane.maps.config.has_loops
        assert "handed_over" not in link.check(stray)
