# SPDX-License-Identifier: BSD-2-Clause
"""Tests that UDP clients are no worse off with agents than without them."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace

import pytest

from pyxdp_gossip.popbox import Box
from tests.box.http3 import servers
from tests.box.http3.pop import SETTINGS, crowd, start_servers, warm_up_quic
from tests.box.kept import MakeBox
from tests.box.situations.catalogue.index import SITUATIONS
from tests.box.situations.catalogue.udp import UDP_MIX
from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.situation import Event
from tests.box.situations.runner.stage import Stage, play
from tests.waiting import WAIT_TIMEOUT_S

pytestmark = pytest.mark.slow

FULL = pytest.mark.full
FIXED_PORT = next(group for group in UDP_MIX if group.name == "fixed port")


@pytest.mark.parametrize("server", ["nginx", pytest.param("envoy", marks=FULL)])
def test_quic_client_reaches_its_owner_after_changing_port_and_id(
    make_box: MakeBox, server: str
) -> None:
    box = make_box(hosts=2, proxy="none")
    start_servers(box, servers.SERVERS[server])
    box.start_agents(settings=SETTINGS)
    box.set_next_hops([1])
    with crowd(box, 20, interval_s=0.5, stall_s=4.0) as clients:
        assert clients.wait_ready().broken == 0
        clients.tell("migrate")
        result = clients.finish()
    assert result.broken == 0, result
    assert box.agent_stats(1)["dataplane"]["passed_unowned"] >= 20


@pytest.mark.parametrize("server", ["nginx", pytest.param("caddy", marks=FULL)])
def test_idle_quic_connections_survive_the_first_start_of_the_agents(
    make_box: MakeBox, server: str
) -> None:
    box = make_box(hosts=2, proxy="none")
    start_servers(box, servers.SERVERS[server])
    with crowd(box, 30, interval_s=1000, stall_s=4.0) as clients:
        assert clients.wait_ready().broken == 0
        box.start_agents(settings=SETTINGS)
        warm_up_quic(box)
        result = clients.finish_now()
    assert result.broken == 0, result


def assert_moved_and_served(played: Play) -> None:
    of_host_4 = [outcome for outcome in played.outcomes if outcome.owner == 4]
    assert of_host_4
    assert all(outcome.broken and not outcome.gave_up for outcome in of_host_4)


@pytest.mark.usefixtures("no_box")
def test_udp_clients_move_to_another_host_when_their_server_ends() -> None:
    situation = replace(SITUATIONS["UDP: servers end"], clients=(FIXED_PORT,), mix=())
    assert_moved_and_served(play(situation, has_agents=True))


def drain_and_wait(box: Box, host: int) -> None:
    socket = str(box.host_folder(host) / "control.sock")
    words = ["drain", "--wait", "--deadline", str(round(WAIT_TIMEOUT_S)), "--socket", socket]
    subprocess.run([sys.executable, "-m", "pyxdp_gossip", *words], check=True, capture_output=True)


@pytest.mark.usefixtures("no_box")
def test_drain_finishes_although_udp_clients_keep_sending() -> None:
    def wait(stage: Stage) -> None:
        drain_and_wait(stage.box, 4)

    drained = SITUATIONS["UDP: host drained"]
    events = (*drained.events, Event(drained.events[-1].at_s, wait))
    situation = replace(drained, events=events, clients=(FIXED_PORT,), mix=(), settle_s=1)
    assert_moved_and_served(play(situation, has_agents=True))
