# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `drain` says truly when the proxy may stop, and when the machine may."""

import json
import sys

import pytest

from pyxdp_gossip.popbox import names
from tests.box.hand_off.pop import CHECKED, Pop
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

CHECKER = """
import socket, sys, time
while True:
    with socket.create_connection((sys.argv[1], 80)) as sock:
        sock.sendall(b"HEAD /small HTTP/1.1\\r\\nHost: vip\\r\\n\\r\\n")
        sock.recv(4096)
    time.sleep(1)
"""


@pytest.mark.linux61
def test_drain_with_static_routes(make_box):
    pop = Pop(make_box(hosts=2))
    pop.start_agents()
    pop.wait_all_offer()
    with pop.stream(rate=50) as clients:
        pop.drain_to(1, [2])
        done = pop.box.command(1, "drain", "--wait")
        assert done.returncode == 0
        assert "new connections that still arrive here are handed to other hosts" in done.stdout
        assert "the proxy may stop, but not the machine" in done.stdout
        pop.box.stop_proxy(1)

        done = pop.box.command(1, "drain", "--wait-router", "--deadline", "4", "--json")
        assert done.returncode == 1
        assert json.loads(done.stdout) == {
            "sessions": 0, "proxy_may_stop": True, "machine_may_stop": False,
        }  # fmt: skip

        pop.box.set_next_hops([2])
        done = pop.box.command(1, "drain", "--wait-router")
        assert done.returncode == 0
        assert "Drained: you can stop the proxy. Before you stop the machine, check" in done.stdout
        pop.box.kill_host(1)
        clients.wait_opened(20)
        assert not clients.finish().failed


@pytest.mark.linux61
def test_drain_without_the_key_admits_that_connections_still_arrive(make_box):
    pop = Pop(make_box(hosts=2))
    pop.box.start_agents()
    with pop.stream(rate=50) as clients:
        done = pop.box.command(1, "drain", "--wait")
        assert done.returncode == 0
        assert "new connections are still served here" in done.stdout
        assert "withdraw this host's route before you stop the proxy" in done.stdout
        clients.wait_opened(32)  # Each arrives at host 1 with a chance of a half.
        assert clients.finish().served_by["1"]


@pytest.mark.parametrize("hand_off", [True, False])
def test_health_checks_of_the_vip_do_not_keep_a_drain_waiting(make_box, hand_off):
    pop = Pop(make_box(hosts=2))
    pop.start_agents(dataplane={"hand_off": hand_off}, service=CHECKED)
    pop.box.set_next_hops([1])
    pop.box.start_on_client(1, "checker", [sys.executable, "-c", CHECKER, names.VIP4])
    wait_for(lambda: pop.box.status(1)["arrivals"]["new"], "the first check")
    before = pop.total("handed_off" if hand_off else "passed_syn")
    done = pop.box.command(1, "drain", "--wait-router", "--deadline", "30")
    assert done.returncode == 0, done.stderr
    assert pop.total("handed_off" if hand_off else "passed_syn") > before
