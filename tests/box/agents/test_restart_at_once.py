# SPDX-License-Identifier: BSD-2-Clause
"""Restarts all agents at once, with the unit's signals and the settings that `init` writes."""

from __future__ import annotations

import re
from contextlib import closing
from signal import SIGTERM, Signals

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.processes import Process, python_command
from tests.box.control import request
from tests.box.lab import LabBox
from tests.box.traffic import Connection
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

UNIT = (ROOT / "examples/systemd/pyxdp-gossip.service").read_text()
SIGNALS = {key: Signals[name] for key, name in re.findall(r"(?m)^(\w+)=(SIG\w+)", UNIT)}
STOP, RESTART = SIGNALS["KillSignal"], SIGNALS["RestartKillSignal"]


def spawn(box: LabBox, host: int) -> Process:
    """Starts an agent as systemd does, which leaves the ready file and the configuration alone."""
    agent = box.agent(host)
    words = ("run", "--config", str(agent.config), "--ready-file", str(agent.ready))
    agent.process = box.start_on_host(host, "agent", python_command("pyxdp_gossip", *words))
    return agent.process


def announced(box: LabBox) -> list[int]:
    return [host for host in box.host_ids if box.agent(host).ready.exists()]


@pytest.mark.linux61
def test_restart_of_all_agents_keeps_the_ready_files(make_box, fetch):
    box = make_box(hosts=3)
    box.start_agents(settings=init_settings())
    files = {box.agent(host).ready: box.agent(host).ready.read_text() for host in box.host_ids}
    assert [box.agent(host).stop(RESTART) for host in box.host_ids] == [0, 0, 0]
    assert announced(box) == [1, 2, 3]
    assert set(fetch(box, 4, 60)) == {1, 2, 3}
    for host in box.host_ids:
        spawn(box, host)

    def are_taken_over() -> bool:
        assert announced(box) == [1, 2, 3]
        return all(path.read_text() != old_pid for path, old_pid in files.items())

    wait_for(are_taken_over, "the new agents' ready files")

    # The control: each kind of stop withdraws the host.
    box.agent(1).stop(STOP)
    box.agent(2).stop(SIGTERM)
    box.output(3, "upgrade")
    wait_for(lambda: not announced(box), "the removal of the ready files")


def test_restart_right_after_a_drain_leaves_no_ready_file(make_box):
    box = make_box(hosts=2)
    box.start_agents(settings=init_settings())
    request(box, 1, "drain")
    box.agent(1).stop(RESTART)
    assert announced(box) == [2]


@pytest.mark.parametrize("typo", ["handoff", "hand off"])
def test_restart_with_a_typo_keeps_the_pop_and_its_commands(make_box, fetch, typo):
    box = make_box(hosts=2)
    box.start_agents(settings=init_settings())
    for host in box.host_ids:
        config = box.agent(host).config
        config.write_text(config.read_text().replace("hand_off", typo))
        assert f'\n "host": {host},' in box.command(host, "status", "--json").stdout
    assert box.command(1, "reload").returncode == 1
    assert "an agent is running" in box.command(1, "detach").stderr
    for host in box.host_ids:
        box.agent(host).stop(RESTART)
        assert box.command(host, "run", f"--ready-file={box.agent(host).ready}").returncode == 2
    assert "the XDP program" in box.output(1, "detach")
    links = [box.run_in(box.host_namespace(host), ["ip", "link"]) for host in box.host_ids]
    assert ["xdp" in shown for shown in links] == [False, True]
    assert announced(box) == [1, 2]
    assert set(fetch(box, 4, 40)) == {1, 2}


@pytest.mark.linux61
def test_connection_that_ends_during_a_restart_leaves_no_waiting_client(make_box):
    def is_in_table():
        return request(box, 2, "owner", client=names.client_address(1).ipv4)

    box = make_box(hosts=2)
    box.start_agents(settings=init_settings())
    box.set_next_hops([1])
    with closing(Connection(box).connect()) as connection:
        connection.ask()
        wait_for(is_in_table, "the announcement")
        box.agent(1).stop(RESTART)
        connection.ask(close=True)
        assert connection.socket.recv(1) == b""
        spawn(box, 1)
        wait_for(lambda: not is_in_table(), "the new agent's snapshot")
        box.set_next_hops([2])
    wait_for(lambda: box.agent_stats(2)["dataplane"]["miss_flooded"], "the client's FIN")
    assert box.status(2)["members"][0]["waiting"] == 0
