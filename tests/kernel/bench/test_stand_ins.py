# SPDX-License-Identifier: BSD-2-Clause
"""Tests a real agent in a POP of stand-ins, but not how fast it is."""

import pytest

from bench.scaling import phases
from bench.scaling.large_pop import large_pop
from bench.scaling.stand_ins import MEASURED
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def test_agent_joins_40_hosts_and_serves_clients_while_a_fifth_fail() -> None:
    with large_pop(hosts=40, sessions=40_000) as pop:
        joined = phases.join(pop)
        assert joined["value"] is not None
        assert joined["known"] > 38 * 40_000
        assert pop.logged("table grown")

        loaded = phases.load(pop, opens_per_s=100, seconds=1)
        assert loaded["records_applied"] > 0

        lost = phases.loss(pop, seconds=0)
        members = pop.box.agent_stats(MEASURED)["members"]
        assert len(members) == 39
        assert {int(host) for host in members if members[host] == "dead"} == set(range(33, 41))
        assert [row["clients_failed"] for row in (joined, loaded, lost)] == [0, 0, 0]

        # The benchmark's count of 0 means something only if the stand-ins notice a stopped agent.
        before = pop.command("count").found_down
        pop.box.freeze_agent(MEASURED)
        wait_for(lambda: pop.command("count").found_down > before, "a stand-in finds it down")
