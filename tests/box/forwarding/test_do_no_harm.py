# SPDX-License-Identifier: BSD-2-Clause
"""Tests that connections that survive without agents also survive with them.

This is a selection of `make situations`. It does not compare the clients' waits, because other
tests run concurrently.
"""

from __future__ import annotations

import pytest

from tests.box.situations.catalogue.index import SITUATIONS
from tests.box.situations.runner.judge import harm
from tests.box.situations.runner.stage import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_box")]


def test_idle_clients_survive_an_outage_of_their_host() -> None:
    situation = SITUATIONS["link down for 5 s, withdrawn"]
    without, with_agents = play(situation, has_agents=False), play(situation, has_agents=True)
    survivors = {
        outcome.group for outcome in without.outcomes if outcome.owner == 4 and outcome.has_survived
    }
    assert survivors >= {"idle", "paused", "lwIP"}
    assert harm(without, with_agents) == []


@pytest.mark.linux61
def test_slow_and_quiet_clients_survive_forwarding_with_and_without_an_agent() -> None:
    situation = SITUATIONS["slow clients, one agent stopped"]
    without, with_agents = play(situation, has_agents=False), play(situation, has_agents=True)
    assert {outcome.group for outcome in without.outcomes if outcome.broken} >= {
        "keep-alives",
        "slow uploads",
    }
    assert harm(without, with_agents) == []
    assert not [outcome.group for outcome in with_agents.outcomes if outcome.broken]
