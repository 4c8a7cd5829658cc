# SPDX-License-Identifier: BSD-2-Clause
"""Tests deployments that stop all agents at once, of which one starts long before the others."""

from __future__ import annotations

import time
from contextlib import contextmanager
from signal import SIGHUP

import pytest

from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.host_state import runs_release
from tests.box.other_agents import other_agents
from tests.box.pop import assert_nothing_broke
from tests.released import build

CONNECTIONS = 60
INIT = init_settings()
RESIZED = INIT | {"table": {"sessions_v4": 5000, "sessions_v6": 5000}}
BEYOND_GRACE_S = 4  # This exceeds `silence_s`, after which a client without an owner is reset.


@contextmanager
def unbroken_crowd(box):
    with Crowd(box, CONNECTIONS, seed=1) as crowd:
        crowd.wait_ready()
        yield crowd
        assert_nothing_broke(crowd.finish())


def deploy(box, crowd, release=None, settings=INIT):
    """While only host 1 has an agent, it forwards strays, and then receives its own."""
    box.set_next_hops([1])
    for host in box.host_ids:
        box.agent(host).stop(SIGHUP)
    with other_agents(release):
        box.start_agent(1, settings)
        for next_hop in (1, 2):
            box.set_next_hops([next_hop])
            time.sleep(BEYOND_GRACE_S)
            crowd.wait_report()
            assert crowd.broken_so_far() == 0, f"through host {next_hop}"
        # A wrong reset breaks only the clients that have received nothing since their last miss.
        assert box.agent_stats(1)["gossip"]["clients_told"] == 0
        box.start_agents([2, 3], settings=settings)
    crowd.wait_report()


def last_start(box, host):
    """Returns the log line in which a host's newest agent reports on the pinned maps."""
    lines = box.agent(host).log.read_text().splitlines()
    return [one for one in lines if "maps adopted" in one or "maps rebuilt" in one][-1]


def test_control_without_agents_breaks_connections(make_box):
    box = make_box(hosts=3)
    with Crowd(box, CONNECTIONS, seed=1) as crowd:
        crowd.wait_ready()
        box.set_next_hops([1])
        crowd.wait_report()
        assert crowd.finish().broken > CONNECTIONS // 3


@pytest.mark.slow
def test_upgrade_from_0_3_and_rollback_adopt_the_maps(make_box):
    box = make_box(hosts=3)
    with other_agents(build.VERSION_0_3):
        box.start_agents(settings=INIT)
    with unbroken_crowd(box) as crowd:
        for release in (None, build.VERSION_0_3):
            deploy(box, crowd, release)
            for host in box.host_ids:
                assert runs_release(box, host, build.VERSION_0_3) == bool(release)
                assert "maps adopted" in last_start(box, host)


@pytest.mark.parametrize(
    "release",
    [
        pytest.param(build.BEFORE_ENTRY, marks=pytest.mark.slow),
        pytest.param(build.FIRST, marks=pytest.mark.full),
    ],
)
def test_upgrade_that_rebuilds_the_maps_breaks_no_connection(make_box, release):
    box = make_box(hosts=3)
    with other_agents(release):
        box.start_agents()
    with unbroken_crowd(box) as crowd:
        deploy(box, crowd)
    assert "layout of another version" in last_start(box, 1)


@pytest.mark.slow
@pytest.mark.parametrize("multicast", [True, False], ids=["multicast", "unicast"])
def test_new_table_size_breaks_no_connection(make_box, multicast):
    box = make_box(hosts=3, multicast=multicast)
    box.start_agents(settings=INIT)
    with unbroken_crowd(box) as crowd:
        deploy(box, crowd, settings=RESIZED)
    assert "size of the session table changed" in last_start(box, 1)
