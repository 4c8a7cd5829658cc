# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the tables of eight hosts converge after partitions and killed or frozen agents."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.kept import KeepPop
from tests.box.pop import RunningPop, assert_nothing_broke, change_hops, nothing_misdelivered
from tests.box.table_truth import POLL_S, wait_tables_match
from tests.box.traffic import lost
from tests.waiting import WAIT_TIMEOUT_S

Fetch = Callable[[Box, int, int], list[int]]

pytestmark = pytest.mark.full
HOSTS = 8
SIDES = ((1, 2, 3, 4), (5, 6, 7, 8))
CONNECTIONS = 120
SHORT = 80
FEW = 24  # Three connections for each host.
GOSSIP_PORT = 7946
STOPPED_S = 5.0


@contextmanager
def gossip_parted(box: Box) -> Iterator[None]:
    """Drops the gossip between the two sides during the block. All other traffic passes."""
    with ExitStack() as stack:
        for side, others in (SIDES, SIDES[::-1]):
            addresses = ", ".join(names.host_address(host).ipv4 for host in others)
            rule = f"ip saddr {{ {addresses} }} udp dport {GOSSIP_PORT}"
            for host in side:
                stack.enter_context(lost(box, box.host_namespace(host), "input", rule))
        yield


def wait_states(box: Box, observer: int, hosts: tuple[int, ...], state: str) -> None:
    """Waits until the agent of `observer` reports `state` for all of the hosts."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        states = box.agent_stats(observer)["members"]
        if all(states.get(str(host)) == state for host in hosts):
            return
        assert time.monotonic() < deadline, f"host {observer}: {states}, not {state}"
        time.sleep(POLL_S)


@pytest.fixture
def pop(keep_pop: KeepPop) -> RunningPop:
    """Eight hosts with an agent each."""
    return keep_pop(hosts=HOSTS)


def test_gossip_partition_heals(pop: RunningPop, fetch: Fetch) -> None:
    box = pop.box
    with nothing_misdelivered(box), Crowd(box, CONNECTIONS, seed=1) as crowd:
        with gossip_parted(box):
            # The XDP programs still answer probes. So no host is declared dead, and strays are
            # still forwarded to all hosts.
            wait_states(box, 1, SIDES[1], "silent")
            wait_states(box, 8, SIDES[0], "silent")
            crowd.wait_ready()
            change_hops(box, 3, 1, crowd)
            assert len(fetch(box, 4, SHORT)) == SHORT
        wait_states(box, 1, SIDES[1], "alive")
        wait_states(box, 8, SIDES[0], "alive")
        assert wait_tables_match(box) == CONNECTIONS
        change_hops(box, 3, 2, crowd)
        assert_nothing_broke(crowd.finish())
    assert wait_tables_match(box) == 0


def test_tables_converge_after_each_agent_is_killed_and_restarted(
    pop: RunningPop, fetch: Fetch
) -> None:
    box = pop.box
    with nothing_misdelivered(box), Crowd(box, CONNECTIONS, seed=2) as crowd:
        crowd.wait_ready()
        for host in box.host_ids:
            box.kill_agent(host)
            # Some of these connections open and close on that host without being announced.
            assert len(fetch(box, 4, FEW)) == FEW
            pop.start_agent(host)
            crowd.wait_report()
            assert crowd.broken_so_far() == 0, f"host {host}"
        assert wait_tables_match(box) == CONNECTIONS
        change_hops(box, 3, 3, crowd)
        assert_nothing_broke(crowd.finish())
    assert wait_tables_match(box) == 0


def test_frozen_agent_catches_up_after_it_continues(pop: RunningPop, fetch: Fetch) -> None:
    box = pop.box
    stopped = box.host_ids[1]
    with nothing_misdelivered(box), Crowd(box, CONNECTIONS, seed=3) as crowd:
        crowd.wait_ready()
        box.freeze_agent(stopped)
        end = time.monotonic() + STOPPED_S
        wait_states(box, 1, (stopped,), "silent")
        while time.monotonic() < end:
            assert len(fetch(box, 4, SHORT)) == SHORT
            crowd.wait_report()
        change_hops(box, 2, 4, crowd)
        box.thaw_agent(stopped)
        wait_states(box, 1, (stopped,), "alive")
        assert wait_tables_match(box) == CONNECTIONS
        change_hops(box, 3, 5, crowd)
        assert_nothing_broke(crowd.finish())
    assert wait_tables_match(box) == 0
