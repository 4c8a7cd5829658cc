# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `status`, the drains and the hand-off agree on which services have a server."""

import socket

import pytest

from pyxdp_gossip.popbox.namespaces import inside
from tests.box.maintenance import nat
from tests.box.maintenance.pop import ANNOUNCE, InitPop
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def wait_needed(pop, host, is_needed=True):
    wait_for(lambda: pop.service(host)["only_here"] == is_needed, "the peer's report", poll_s=0.2)
    assert pop.box.command(host, "drain", "--check").returncode == is_needed


def test_unrelated_rule_does_not_hide_a_proxy_that_never_started(make_box):
    pop = InitPop(box := make_box(hosts=2))
    box.stop_proxy(1)
    for host in box.host_ids:
        nat.set_rules(box, host, nat.UNRELATED)
    pop.start_agents()
    pop.wait_problem(1, "no_listener")
    assert box.command(2, "drain").returncode == 1
    pop.wait_takers(1, [2])
    assert nat.is_accepted(box, 1, 80)


def test_host_behind_nat_may_drain_until_the_peers_container_exits(make_box):
    pop = InitPop(box := make_box(hosts=2))
    for host in box.host_ids:
        nat.set_rules(box, host, nat.UNRELATED, nat.PUBLISHED)
    pop.start_agents(service=[nat.SERVICE])
    wait_needed(pop, 2, False)
    assert nat.is_accepted(box, 1)
    nat.set_rules(box, 1, nat.UNRELATED)
    wait_needed(pop, 2)
    pop.wait_problem(1, "no_listener")


def test_resets_under_an_unknown_rule_stop_a_drain_but_start_no_hand_off(make_box):
    pop = InitPop(box := make_box(hosts=2))
    box.stop_proxy(1)
    nat.set_rules(box, 1, nat.OPAQUE)
    pop.start_agents(service=[nat.SERVICE | {"port": 80}])
    wait_needed(pop, 2, False)
    assert "no_listener" not in box.problems(1)
    assert not nat.is_accepted(box, 1, 80)
    wait_needed(pop, 2)
    assert "no_listener" in box.problems(1)
    assert not nat.is_accepted(box, 1, 80)
    box.start_proxy(1)
    wait_needed(pop, 2, False)


def test_stopped_exporter_is_no_problem_but_a_stopped_proxy_is(make_box):
    box = make_box(hosts=1)
    with inside(box.host_namespace(1)):
        exporter = socket.create_server(("", 9113))
    with exporter:
        pop = InitPop(box)
        pop.start_agents()
    wait_for(lambda: any(each["refusal"] for each in box.status(1)["services"]), "its end")
    assert not any("no_listener" in box.problems(1) for _ in range(3))
    box.stop_proxy(1)
    pop.wait_problem(1, "no_listener")
    pop.reload(1, service=[table | {"check": "none"} for table in pop.settings["service"]])
    assert f"{box.vip}:80" in box.problems(1)["no_listener"]["text"]


def test_listener_that_never_existed_is_missed_only_without_announce(make_box):
    pop = InitPop(box := make_box(hosts=1))
    pop.start_agents(service=[nat.SERVICE])
    pop.wait_problem(1, "no_listener")
    pop.reload(1, announce=ANNOUNCE | {"check": "none"})
    assert "no_listener" not in box.problems(1)
