# SPDX-License-Identifier: BSD-2-Clause
"""Restarts each of four agents ten times under load, and checks for broken connections and loss."""

from __future__ import annotations

import signal

import pytest

from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.kept import MakeBox
from tests.box.pop import AGENTS, RunningPop, assert_nothing_broke, nothing_misdelivered
from tests.waiting import wait_for

HOSTS = 4
RESTARTS = 10
CONNECTIONS = 100
# Most restarts are upgrades or crashes, as in production. A host that leaves is withdrawn first,
# because its programs are detached until its agent is back.
KINDS = ("upgrade", "crash", "crash", "leave")
LOST = ("loop_lost", "loop_stale", "tx_refused")
SETTINGS = {"dataplane": {"silence_s": 30}}  # A busy machine takes long to start an agent.
BURST = 64  # The most frames that a loop may be processing when it is killed.


def restart(pop: RunningPop, host: int, kind: str) -> None:
    """Restarts an agent, and asserts that no frame was lost, except for one burst in a crash."""
    box = pop.box
    others = [number for number in box.host_ids if number != host]
    before = pop.count(host, *LOST)
    if kind == "leave":
        box.set_next_hops(others)
        assert box.stop_agent(host) == 0
        before = 0  # The counters were removed together with the maps.
    elif kind == "upgrade":
        assert box.agent(host).stop(signal.SIGHUP) == 0
    else:
        box.kill_agent(host)
    box.start_agent(host, SETTINGS)
    pop.reopen(host)
    box.set_next_hops([*others, host])
    lost = pop.count(host, *LOST) - before
    assert lost <= (BURST if kind == "crash" else 0), f"{kind} of host {host}: {lost} frames lost"


@pytest.mark.full
def test_ten_restarts_of_each_host_break_nothing(make_box: MakeBox) -> None:
    box = make_box(hosts=HOSTS)
    pop = RunningPop(box, AGENTS, SETTINGS)
    try:
        with nothing_misdelivered(box), Crowd(box, CONNECTIONS, seed=1) as crowd:
            crowd.wait_ready()
            for number in range(RESTARTS):
                kind = KINDS[number % len(KINDS)]
                for host in box.host_ids:
                    restart(pop, host, kind)
                    crowd.wait_report()
                    assert crowd.broken_so_far() == 0, f"{kind} of host {host}, round {number}"
            wait_for(
                lambda: all(pop.maps(h).counters()["handed_over"] for h in box.host_ids),
                "every loop has strays again",
            )
            assert_nothing_broke(crowd.finish())
    finally:
        pop.close()
