# SPDX-License-Identifier: BSD-2-Clause
"""Tests that after gossip loss among eight hosts, every table equals the kernels' sockets."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box import kept
from tests.box.kept import KeepPop, MakeBox
from tests.box.pop import (
    AGENTS,
    RunningPop,
    assert_nothing_broke,
    change_hops,
    nothing_misdelivered,
)
from tests.box.table_truth import differences, wait_tables_match
from tests.box.traffic import Connection, lost, session_of

Fetch = Callable[[Box, int, int], list[int]]

pytestmark = pytest.mark.full
HOSTS = 8
CONNECTIONS = 120
SHORT = {4: 120, 6: 40}  # The connections, by family, that open and close during the loss.
GOSSIP_PORT = 7946
SETTINGS = {
    **kept.SETTINGS,
    "gossip": {"flush_interval_ms": 1},  # This sends more datagrams, so that some are lost.
}
CHANGES = 4
CERTAIN_LOSS = 10  # From this loss in percent on, every host misses a batch.


@contextmanager
def gossip_lost(box: Box, percent: int) -> Iterator[None]:
    """Drops this share of the gossip datagrams that arrive at each host during the block."""
    rule = f'iifname "eth0" udp dport {GOSSIP_PORT} numgen random mod 100 < {percent}'
    with ExitStack() as stack:
        for host in box.host_ids if percent else ():
            stack.enter_context(lost(box, box.host_namespace(host), "input", rule))
        yield


def missed(box: Box) -> list[int]:
    """Returns the number of batches that each host has missed."""
    return [box.agent_stats(host)["gossip"]["batches_missed"] for host in box.host_ids]


@pytest.fixture
def pop(keep_pop: KeepPop) -> RunningPop:
    """Returns a POP of eight hosts with agents."""
    return keep_pop(settings=SETTINGS, hosts=HOSTS)


@pytest.mark.parametrize("percent", [0, 1, 10, 30])
def test_tables_equal_the_sockets_after_gossip_was_lost(
    pop: RunningPop, fetch: Fetch, percent: int
) -> None:
    box = pop.box
    before = missed(box)
    with nothing_misdelivered(box), Crowd(box, CONNECTIONS, seed=percent + 1) as crowd:
        with gossip_lost(box, percent):
            crowd.wait_ready()
            for family, count in SHORT.items():
                assert len(fetch(box, family, count)) == count
            change_hops(box, CHANGES, percent + 1, crowd)
            for family, count in SHORT.items():
                assert len(fetch(box, family, count)) == count
        assert wait_tables_match(box) == CONNECTIONS
        change_hops(box, CHANGES, percent + 2, crowd)
        assert_nothing_broke(crowd.finish())
    assert wait_tables_match(box) == 0
    rose = [now > old for old, now in zip(before, missed(box), strict=True)]
    assert percent < CERTAIN_LOSS or all(rose), "nothing was lost: the test shows nothing"


def test_table_comparison_finds_missing_wrong_and_extra_entries(make_box: MakeBox) -> None:
    box = make_box(hosts=2)
    pop = RunningPop(box, AGENTS, SETTINGS)
    try:
        box.set_next_hops([1])
        connections = [Connection(box, family).connect() for family in (4, 4, 6)]
        assert [connection.ask() for connection in connections] == [1, 1, 1]
        assert wait_tables_match(box) == len(connections)
        for host in box.host_ids:
            box.kill_agent(host)  # Kill the agents, so that none repairs the wrong entries below.
        pop.forget(2, session_of(connections[0].port))
        pop.set_wrong_owner(2, session_of(connections[1].port), 2)
        pop.set_wrong_owner(2, session_of(1, family=6), 1)
        assert differences(box) == ["host 2: 1 of 3 missing, 1 wrong, 1 extra"]
        for connection in connections:
            connection.close()
    finally:
        pop.close()
