# SPDX-License-Identifier: BSD-2-Clause
"""Tests the set-up of examples/README.md with several directors, and an agent on each backend."""

import re
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.distance import Distance
from tests.box.proxies.director import Director, backends_of, prepare_site
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.paths import ROOT

DIRECTORS, BACKENDS, CLIENTS = (1, 2), (3, 4, 5), 60
# With this policy, the router hashes a packet's own addresses and ports, as hardware does.
HASH = ["sysctl", "net.ipv4.fib_multipath_hash_policy=3", "net.ipv4.fib_multipath_hash_fields=0x37"]


def start_agents(box):
    """Starts each backend's agent with the manual's file, and this box's addresses."""
    section = (ROOT / "examples/README.md").read_text().split("### Several directors")[1]
    documented = tomllib.loads(re.search(r"```toml\n(.*?)```", section, re.DOTALL)[1])
    addresses = {host: names.host_address(host).ipv4 for host in BACKENDS}
    for host, address in addresses.items():
        settings = init_settings(hand_off=False, group=False)
        settings["host"] |= documented["host"] | {"address": address}
        settings["gossip"]["members"] = sorted(set(addresses.values()) - {address})
        settings["dataplane"] |= documented["dataplane"]
        box.agent(host).spawn(settings | {"service": documented["service"]})
    for host in BACKENDS:
        box.agent(host).wait_ready()


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("has_agents", [True, False], ids=["agents", "control"])
def test_connections_survive_changes_of_directors_and_backends(make_box, has_agents):
    def connect():
        for opened in threads.map(lambda _: first.connect(1), range(CLIENTS)):
            clients.update(opened)

    def count_broken():
        """Forgets the broken connections, and returns their number."""
        answers = threads.map(lambda client: backends_of([client])[client], clients)
        broken = [
            client
            for client, host in zip(list(clients), list(answers), strict=True)
            if host != clients[client]
        ]
        return len([clients.pop(client) for client in broken])

    box, clients, broken = make_box(hosts=5, multicast=False), {}, []
    prepare_site(box, DIRECTORS)
    box.run_in(box.router_namespace(), HASH)
    box.set_distance(1, Distance(rtt_ms=100, jitter_ms=10))
    if has_agents:
        start_agents(box)
    with ExitStack() as stack:
        threads = stack.enter_context(ThreadPoolExecutor(CLIENTS))
        first = stack.enter_context(Director(box, host=1, backends=[3, 4]))
        box.set_next_hops([1])
        connect()
        first.reload([3, 4, 5])
        second = stack.enter_context(Director(box, host=2, backends=[3, 4, 5]))
        box.set_next_hops([1, 2])  # A backend was added, and now a director is.
        broken.append(count_broken())
        connect()
        for director in first, second:
            director.reload([5], draining=[3, 4])
        first.kill()
        box.set_next_hops([2])  # Backends were drained, and now a director has died.
        broken.append(count_broken())
    if has_agents:
        assert broken == [0, 0]
        status = xg.RemoteNode(box.agent(3).config).status()
        assert status["problems"] == status["warnings"] == []
    else:
        assert sum(broken) > 0


@pytest.mark.slow
@pytest.mark.linux61
def test_drain_command_alone_drains_a_backend(make_box):
    def wait_for_takers(host, takers):
        wait_for(lambda: box.status(host)["services"][0]["takers"] == takers, "the takers")

    box = make_box(hosts=5, multicast=False)
    prepare_site(box, DIRECTORS)
    box.set_next_hops([1])
    start_agents(box)
    with Director(box, host=1, backends=[3, 4]) as director:  # Backend 5 gets no clients.
        older = director.connect(CLIENTS)
        assert set(older.values()) == {3, 4}
        wait_for_takers(3, [4, 5])
        drain = [sys.executable, "-m", "pyxdp_gossip", "drain", "--config", box.agent(3).config]
        subprocess.run(drain, check=True, timeout=WAIT_TIMEOUT_S)
        wait_for_takers(4, [5])
        newer = director.connect(CLIENTS)
        assert set(newer.values()) == {4, 5}
        assert backends_of(older | newer) == older | newer
        box.stop_proxy(4)
        wait_for_takers(3, [5])
        assert set(director.connect(CLIENTS).values()) == {5}
