# SPDX-License-Identifier: BSD-2-Clause
"""Tests that connections to a container's published port survive changes of the next hops."""

from __future__ import annotations

import pytest

from tests.box.kept import MakeBox
from tests.box.pop import AGENTS, RunningPop
from tests.box.proxies.container import ask, publish
from tests.box.traffic import Connection

CONNECTIONS = 20


@pytest.mark.full
def test_sessions_behind_nat_survive_a_change_of_next_hops(make_box: MakeBox) -> None:
    box = make_box(hosts=3, proxy="none")
    for host in box.host_ids:
        publish(box, host)
    pop = RunningPop(box, AGENTS)
    try:
        connections = [Connection(box).connect() for _ in range(CONNECTIONS)]
        owners = [ask(connection) for connection in connections]
        assert len(set(owners)) > 1
        for hops in ([1], [2, 3], [1, 2, 3]):
            box.set_next_hops(hops)
            assert [ask(connection) for connection in connections] == owners
    finally:
        pop.close()
