# SPDX-License-Identifier: BSD-2-Clause
"""Tests the routes, the ready files and the alerts of a POP whose proxies stop or fail a check."""

import socket

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.exporter import start_export
from tests.box.maintenance.pop import ANNOUNCE, WITH_URL, InitPop
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def test_stopped_proxy_attracts_no_client_while_the_others_fail_their_check(make_box):
    pop = InitPop(make_box(hosts=3))
    pop.start_bgp()
    pop.start_agents(announce=WITH_URL)
    assert pop.box.command(1, "drain", "--wait").returncode == 0
    pop.box.stop_proxy(1)
    pop.wait_metrics(None, 100, 100)
    assert "proxy_down" not in pop.box.problems(1)
    pop.bgp.wait_next_hops([2, 3])
    with pop.stream(rate=20) as clients:
        pop.health.unlink()
        pop.wait_metrics(None, 300, 300)
        pop.undrain(1)
        pop.wait_problem(1, "proxy_down")
        clients.wait_opened(100)
        assert (pop.ready_files(), pop.bgp.next_hops(pop.box.vip)) == ([2, 3], {2, 3})
        assert not clients.finish().failed
    pop.wait_problem(2, "no_ready_host")


def test_vip_that_fails_everywhere_costs_the_other_no_ready_file_and_no_drain(make_box):
    pop = InitPop(make_box(hosts=2))
    dead = {"vip": names.VIP6, "port": 81, "protocol": "tcp"}
    pop.start_agents(announce=ANNOUNCE, service=[*pop.settings["service"], dead])
    pop.wait_problem(1, "proxy_down")
    assert [pop.box.command(host, "drain").returncode for host in (1, 2)] == [0, 1]
    pop.wait_metrics(200, 100)
    wait_for(lambda: pop.ready_files() == [2], "host 2's ready file alone")


def test_alerts_fire_for_a_dead_proxy_and_for_a_pop_without_a_ready_host(make_box):
    pop = InitPop(make_box(hosts=2))
    pop.start_agents()
    start_export(pop.box)
    assert not pop.alerts()
    pop.box.stop_proxy(1)
    pop.wait_problem(1, "no_listener")
    assert pop.alerts() == {"ProxyDown"}
    pop.drain(1)
    assert not pop.alerts()
    pop.drain(2)
    pop.wait_problem(1, "no_ready_host")
    assert pop.alerts() == {"NoReadyHost"}


@pytest.mark.parametrize("announce", [ANNOUNCE, WITH_URL], ids=["no check", "passing URL"])
def test_dead_udp_server_is_reported_on_an_announcing_host(make_box, announce):
    pop = InitPop(make_box(hosts=1))
    with inside(pop.box.host_namespace(1)):
        server = socket.socket(type=socket.SOCK_DGRAM)
    with server:
        server.bind((names.VIP4, 53))
        dns = {"vip": names.VIP4, "port": 53, "protocol": "udp"}
        pop.start_agents(announce=announce, service=[*pop.settings["service"], dns])
        assert "no_listener" not in pop.box.problems(1)
    pop.wait_problem(1, "no_listener")
    pop.wait_metrics(100)
