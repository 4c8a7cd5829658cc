# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host reports a peer whose strays are lost although its gossip and probes arrive."""

from __future__ import annotations

from contextlib import closing

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from tests.box.kept import MakeBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.traffic import Connection, lost
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

# The tunnel packets that contain a request for an echo by the loop: after the outer UDP header come
# 16 bytes of GUE, 28 of inner IP and UDP headers, 16 of GUE, and 4 with the largest size.
BY_LOOP = f"udp dport 6080 @th,{8 * (8 + 16 + 28 + 16 + 4)},16 0x4503"


def test_lost_strays_of_the_program_or_the_loop_are_reported(make_box: MakeBox) -> None:
    box = make_box(hosts=2)
    pop = RunningPop(box, AGENTS, init_settings())
    router = box.router_namespace()
    wait_for(lambda: pop.count(2, "handed_over") >= 2, "echoes by the loop")
    assert pop.count(2, "probe_answered") > pop.count(2, "handed_over") - 1
    assert pop.count_all("stray_forwarded", "udp_returned", "tunnel_no_service") == 0
    assert box.problems(1) == {}

    # A veth's peer that has no XDP program drops the frames of XDP_TX, and no others.
    box.run_in(router, ["ip", "link", "set", names.host_port(2), "xdpdrv", "off"])
    with lost(box, router, "forward", f"ip saddr {names.host_address(1).ipv4} {BY_LOOP}", "bridge"):
        wait_for(lambda: "way_from_2" in box.problems(1), "the report of host 2's program")
        wait_for(lambda: "way_from_1" in box.problems(2), "the report of host 1's loop")
        assert "the XDP program of host 2" in box.problems(1)["way_from_2"]["text"]
        assert "the AF_XDP loop of host 1" in box.problems(2)["way_from_1"]["text"]
    # GRO would repair the link only on some kernels (pyxdp_gossip/linux/drivers/README.md).
    box.run_in(router, ["sh", "-ec", box._observer.attach_to_hosts([2])])
    wait_for(lambda: not (box.problems(1) or box.problems(2)), "the end of both problems")
    pop.close()


@pytest.mark.parametrize("is_later", [False, True], ids=["from the start", "later"])
def test_loop_sends_the_strays_where_a_veth_drops_those_of_the_program(
    make_box: MakeBox, is_later: bool
) -> None:
    box = make_box(hosts=2)
    detach = ["ip", "link", "set", names.host_port(2), "xdpdrv", "off"]
    if not is_later:
        box.run_in(box.router_namespace(), detach)
    box.set_next_hops([1])
    with closing(Connection(box, 4).connect()) as connection:
        assert connection.ask() == 1
        box.start_agent(1, init_settings())
        box.start_agent(2, init_settings())
        if is_later:
            box.run_in(box.router_namespace(), detach)
        wait_for(lambda: box.status(2)["forwarding"] == "copy", "the loop")
        box.set_next_hops([2])
        assert connection.ask() == 1
