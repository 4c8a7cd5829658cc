# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host reports an earlier tc filter that keeps TCP packets from the agent's own."""

from __future__ import annotations

from contextlib import closing, suppress

import pytest

from pyxdp_gossip.popbox.agents import init_settings
from tests.box.host.hosts import add_bridge
from tests.box.kept import MakeBox
from tests.box.other_agents import other_agents
from tests.box.packets.bulk_pop import EARLIER_FILTER, OTHER, OWNER
from tests.box.pop import AGENTS, RunningPop
from tests.box.traffic import Connection, request_bytes
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

# A classic BPF filter that matches no packet.
HARMLESS_FILTER = "tc filter add dev eth0 ingress prio 2 bpf bytecode '1,6 0 0 0'"


@pytest.mark.parametrize("uplink", ["eth0", "br0"], ids=["veth", "bridge"])
def test_floods_that_miss_the_filter_are_reported(make_box: MakeBox, uplink: str) -> None:
    box = make_box(hosts=2)
    if uplink == "br0":
        add_bridge(box, OWNER)
    with other_agents(has_tcx=False):  # No filter runs before a tcx program.
        pop = RunningPop(box, AGENTS, init_settings())
    box.set_next_hops([OWNER])
    box.kill_agent(OTHER)  # Its table lacks new sessions from now on, so it floods their packets.

    def is_reported() -> bool:
        with suppress(BlockingIOError):
            connection.socket.send(request_bytes(close=False))
        return "filter_missed" in [problem["code"] for problem in box.status(OWNER)["problems"]]

    with closing(pop), closing(Connection(box, 4).connect()) as connection:
        assert connection.ask() == OWNER
        box.shell(OWNER, HARMLESS_FILTER.replace("eth0", uplink))
        box.set_next_hops([OTHER])
        assert [connection.ask() for _ in range(5)] == [OWNER] * 5
        assert pop.count(OWNER, "delivered_flood") >= 5
        assert pop.count(OWNER, "filter_missed") == 0
        box.shell(OWNER, EARLIER_FILTER.replace("eth0", uplink))
        wait_for(is_reported, "the problem", poll_s=0.2)
