# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the thousands of clients of a crashed host are reset without a query for each.

The test waits for events, because other tests share its CPUs. The situation "real size: host
killed" measures how long the clients wait.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from pyxdp_gossip.cli.export.collector import HostCollector
from pyxdp_gossip.cli.status_view import format_status
from pyxdp_gossip.forward.stats import Statistics
from tests.box.situations.catalogue.size import ALL, CLIENTS, SITUATIONS, hosts_are_busy
from tests.box.situations.runner.situation import Event
from tests.box.situations.runner.stage import Stage, play
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

SHARE = 5  # The test uses a fifth of the situation's 100,000 clients.
SAMPLE = 20  # Up to one client in this many may be queried.
SURVIVORS = (1, 2, 3)
SILENCE_S = 10  # The dead host's clients wait this long, during which `status` must show them.
PATIENCE_S = 90  # This timeout only ends the wait of a client that is never reset.
POLL_S = 0.1


def exported(status: dict) -> dict[str, float]:
    """Returns the exported number of waiting clients, keyed by their owner."""
    families = HostCollector("", lambda: Statistics({}), dict, lambda _: status).collect()
    (waiting,) = [family for family in families if family.name == "pyxdp_gossip_clients_waiting"]
    return {sample.labels["peer"]: sample.value for sample in waiting.samples}


def dead_member(status: dict) -> dict:
    (member,) = [member for member in status["members"] if member["host"] == 4]
    return member


def wait_until_declared_dead(stage: Stage) -> None:
    """Delays the router's withdrawal, because agents query an owner that they consider alive."""

    def states() -> set[str]:
        return {dead_member(stage.box.status(host))["state"] for host in SURVIVORS}

    wait_for(lambda: states() == {"dead"}, "host 4 to be declared dead", poll_s=POLL_S)


def wait_for_waiting_clients(stage: Stage) -> None:
    """Waits until a host reports waiting clients, and checks that all its outputs agree."""

    def count_waiting(host: int) -> int:
        status = stage.box.status(host)
        waiting = dead_member(status)["waiting"]
        assert (f"host 4: {waiting:,} client" in format_status(status)) == (waiting > 0)
        assert exported(status) == ({"4": waiting} if waiting else {})
        return waiting

    wait_for(lambda: sum(map(count_waiting, SURVIVORS)), "waiting clients", poll_s=POLL_S)


@pytest.mark.usefixtures("no_box")
def test_clients_of_a_dead_host_are_reset_without_a_query_for_each() -> None:
    queries = []

    def count_queries(stage: Stage) -> None:
        counted = [stage.box.agent(host).stats()["gossip"] for host in SURVIVORS]
        queries.extend(counts["misses_asked"] for counts in counted)

    (killed,) = [
        situation for situation in SITUATIONS if situation.name == "real size: host killed"
    ]
    power_fails, withdrawn = killed.events
    killed = replace(
        killed,
        before=tuple(action for action in killed.before if action is not hosts_are_busy),
        events=(
            power_fails,
            Event(withdrawn.at_s, wait_until_declared_dead),
            withdrawn,
            Event(withdrawn.at_s, wait_for_waiting_clients),
        ),
        clients=(replace(ALL, count=CLIENTS // SHARE, pause_s=2, patience_s=PATIENCE_S),),
        mix=(),
        after=(count_queries,),
        settings={**killed.settings, "dataplane": {"silence_s": SILENCE_S}},
    )
    result = play(killed, has_agents=True)
    broken = [outcome for outcome in result.outcomes if outcome.broken]
    assert len(broken) > CLIENTS // SHARE // 8, "the dead host had hardly any client"
    assert {owner for outcome in broken for owner, _ in outcome.resets} <= {4, None}
    # The power may fail between a request's ACK and its response. That client sends nothing, and
    # waits without agents too.
    assert (
        max(outcome.notified_s for outcome in result.outcomes if not outcome.was_silent)
        < PATIENCE_S
    )
    assert sum(queries) < len(broken) // SAMPLE
