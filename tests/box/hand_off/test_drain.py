# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `drain` says truly when the proxy may stop, and when the machine may."""

import json

from tests.box.hand_off.pop import Pop


def test_drain_with_static_routes(make_box):
    pop = Pop(make_box(hosts=2))
    pop.start_agents()
    pop.wait_all_offer()
    with pop.stream(rate=50) as clients:
        done = pop.command(1, "drain", "--wait")
        assert done.returncode == 0
        assert "new connections that still arrive here are handed to other hosts" in done.stdout
        assert "the proxy may stop, but not the machine" in done.stdout
        pop.box.stop_proxy(1)

        done = pop.command(1, "drain", "--wait-router", "--deadline", "4", "--json")
        assert done.returncode == 1
        assert json.loads(done.stdout) == {
            "sessions": 0, "proxy_may_stop": True, "machine_may_stop": False,
        }  # fmt: skip

        pop.box.set_next_hops([2])
        done = pop.command(1, "drain", "--wait-router")
        assert done.returncode == 0
        assert "the machine may stop" in done.stdout
        pop.box.kill_host(1)
        clients.wait_opened(20)
        assert not clients.finish().failed


def test_drain_without_the_key_admits_that_connections_still_arrive(make_box):
    pop = Pop(make_box(hosts=2))
    pop.box.start_agents()
    with pop.stream(rate=50) as clients:
        done = pop.command(1, "drain", "--wait")
        assert done.returncode == 0
        assert "new connections are still served here" in done.stdout
        assert "withdraw this host's route before you stop the proxy" in done.stdout
        assert clients.finish().served_by["1"]
