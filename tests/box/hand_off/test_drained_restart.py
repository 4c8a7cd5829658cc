# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a drained host gets no clients after its agent has restarted, until it reboots."""

import pytest

from tests.box.hand_off.pop import Pop
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

SETTINGS = {"dataplane": {"hand_off": True}, "announce": {"table": 7946}}


def test_a_drain_outlasts_the_agent_but_not_the_boot(make_box):
    pop = Pop(box := make_box(hosts=2))
    pop.start_agents(**SETTINGS)
    pop.wait_all_offer()
    pop.drain(1)
    box.stop_agent(1)
    box.agent(1).spawn(SETTINGS)
    wait_for(lambda: box.agent(1).log.read_text().count("event='synced'") == 2, "the join")
    pop.wait_takers(1, [2])
    assert set(pop.connect(20).served_by) == {"2"}
    assert not pop.service(1)["offered"]
    assert {route["metric"] for route in pop.box.status(1)["announced"]} == {200}

    box.kill_host(1)
    box.boot_host(1)
    pop.start_agents([1], **SETTINGS)
    assert not pop.box.status(1)["draining"]
