# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a stateful firewall in front of the hosts is reported, and a slow link is not."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.box.situations.catalogue.index import SITUATIONS
from tests.box.situations.events.hosts import next_hops
from tests.box.situations.runner.situation import BUSY, Event
from tests.box.situations.runner.stage import Stage, play
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_box")]


def test_stalled_connections_are_reported_and_resume_when_the_next_hops_return() -> None:
    def wait_for_the_problem(stage: Stage) -> None:
        wait_for(lambda: "answers_lost" in stage.box.problems(4), "the problem")

    situation = replace(
        SITUATIONS["stateful firewall in front of each host"],
        events=(
            Event(1, next_hops(1, 2, 3)),
            Event(1, wait_for_the_problem),
            Event(1, next_hops(1, 2, 3, 4)),
        ),
        mix=(BUSY,),
        settle_s=0,
    )
    assert not any(outcome.broken for outcome in play(situation, has_agents=True).outcomes)


@pytest.mark.full
def test_slow_link_and_slow_proxy_are_not_reported_as_problems() -> None:
    found = []

    def read_problems(stage: Stage) -> None:
        found.extend(code for host in stage.box.host_ids for code in stage.box.problems(host))

    slow = SITUATIONS["slow clients"]
    mix = tuple(group for group in slow.mix if not group.is_timed)
    play(replace(slow, mix=mix, after=(read_problems,)), has_agents=True)
    assert found == []
