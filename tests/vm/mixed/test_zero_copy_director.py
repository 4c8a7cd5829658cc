# SPDX-License-Identifier: BSD-2-Clause
"""Tests examples/pop_director.py in zero-copy mode. Host 2 runs the last release."""

from contextlib import ExitStack

import pytest

from pyxdp_gossip import RemoteNode
from pyxdp_gossip.popbox.distance import Distance
from tests.box.other_agents import released_agents
from tests.vm.mixed.clients import COUNT, ask, connected, new_connections
from tests.vm.mixed.world import GUEST, SETTINGS, mixed_pop, running
from tests.vm.pair.world import POLL_S
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.timeout(2400)  # The test also boots the guest.


@pytest.fixture(params=["virtio", "igb"])
def pop(request):
    with mixed_pop(request.param) as made:
        yield made


def wait_for_backends(pop, hosts):
    def are_selected():
        return set(new_connections(pop, patience_s=5)) == hosts

    wait_for(are_selected, f"hosts {hosts}", poll_s=POLL_S)


def test_director_follows_the_members(pop, monkeypatch):
    # The other tests' grace period of an hour would delay the dead backend's resets for that long.
    monkeypatch.setitem(SETTINGS["dataplane"], "silence_s", 20)
    box, config = pop.box, pop.guest.ask("configure", **pop.agent_files())
    box.set_distance(1, Distance(rtt_ms=40))
    pop.route(GUEST)
    for host in box.host_ids:
        pop.start_proxy(host)
    box.start_agent(1, SETTINGS)

    def director():
        return running(pop, "pop_director.py", config, folder=str(ROOT / "examples"))

    with ExitStack() as clients:
        with director():
            first, served = clients.enter_context(connected(pop))
            assert served == {1: COUNT}
            with released_agents():
                box.start_agent(2, SETTINGS)
            wait_for_backends(pop, {1, 2})
            with RemoteNode(box.agent(1).config) as node:
                node.drain()
            wait_for_backends(pop, {2})
            script = "sysctl net.ipv4.conf.eth0.arp_notify=1; ip link set eth0 address 2:0:0:0:7:7"
            box.run_in(box.host_namespace(2), ["sh", "-ec", script])
            second, served = clients.enter_context(connected(pop))
            assert served == {2: COUNT}
            pop.guest.ask("signal_program", called="SIGKILL")
            assert (ask(first), ask(second)) == ({1: COUNT}, {2: COUNT})
        with director():
            assert (ask(first), ask(second)) == ({1: COUNT}, {2: COUNT})
            box.kill_host(1)
            assert ask(first) == {"ConnectionResetError": COUNT}
            assert new_connections(pop) == {2: COUNT}
