# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the thousands of clients of a crashed host are reset without a query for each."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pyxdp_gossip.cli.export.collector import HostCollector
from pyxdp_gossip.cli.status_view import format_status
from pyxdp_gossip.forward.stats import Statistics
from tests.box.control import request
from tests.box.situations.measured import LIMIT_S
from tests.box.situations.of_size import ALL, CLIENTS, SITUATIONS
from tests.box.situations.situation import Event
from tests.box.situations.stage import Stage, play

SHARE = 5  # The test uses a fifth of the situation's 100,000 clients.
SAMPLE = 20  # Up to one client in this many may be queried before its host is declared dead.
SETTLE_S = 16
MEANWHILE_S = 3.2  # The host dies at 1 s, and its clients are reset from 4 s on.


def exported(status: dict) -> dict[str, float]:
    """Returns the exported number of waiting clients, keyed by their owner."""
    families = HostCollector("", lambda: Statistics({}), dict, lambda: status).collect()
    (waiting,) = [one for one in families if one.name == "pyxdp_gossip_clients_waiting"]
    return {sample.labels["peer"]: sample.value for sample in waiting.samples}


@pytest.mark.usefixtures("no_box")
def test_clients_of_a_dead_host_are_reset_without_a_query_for_each() -> None:
    queries = []

    def count_queries(stage: Stage) -> None:
        counted = [stage.box.agent(host).stats()["gossip"] for host in (1, 2, 3)]
        queries.extend(one["misses_asked"] for one in counted)

    waiting = []

    def count_waiting(stage: Stage) -> None:
        for host in (1, 2, 3):
            status = request(stage.box, host, "status")
            (dead,) = [one for one in status["members"] if one["host"] == 4]
            waiting.append(dead["waiting"])
            assert (f"host 4: {dead['waiting']:,} client" in format_status(status)) == (
                dead["waiting"] > 0
            )
            assert exported(status) == ({"4": dead["waiting"]} if dead["waiting"] else {})

    (killed,) = [one for one in SITUATIONS if one.name == "real size: host killed"]
    clients = replace(ALL, count=CLIENTS // SHARE, pause_s=2)
    # SETTLE_S leaves time for one more retransmission, in case a busy machine loses a reset.
    killed = replace(
        killed,
        events=(*killed.events, Event(MEANWHILE_S, count_waiting)),
        clients=(clients,),
        mix=(),
        after=(count_queries,),
        settle_s=SETTLE_S,
    )
    result = play(killed, has_agents=True)
    broken = [one for one in result.outcomes if one.broken]
    assert len(broken) > CLIENTS // SHARE // 8, "the dead host had hardly any client"
    assert {owner for one in broken for owner, _ in one.resets} <= {4, None}
    # The power may fail between a request's ACK and its response. That client sends nothing, and
    # waits without agents too.
    assert {one.owner for one in result.outcomes if one.was_silent} <= {4}
    assert max(one.notified_s for one in result.outcomes if not one.was_silent) < LIMIT_S
    assert sum(queries) < len(broken) // SAMPLE
    assert sum(waiting) > len(broken) // 2
