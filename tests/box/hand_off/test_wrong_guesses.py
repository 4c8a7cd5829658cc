# SPDX-License-Identifier: BSD-2-Clause
"""Fools the remaining guesses of the hand-off with ordinary traffic. No client may fail."""

import socket
import time
from contextlib import ExitStack

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.hand_off.pop import CHECKED, Pop
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def all_are_served(pop):
    counts = pop.connect(40)
    assert not counts.failed
    return set(counts.served_by)


def test_takers_that_a_banned_client_suspends_still_replace_a_stopped_proxy(make_box):
    pop = Pop(make_box(hosts=2))
    chain = "type filter hook input priority 0; tcp sport 5000-9999 reject with tcp reset;"
    pop.box.shell(2, f"nft 'table ip bans {{ chain input {{ {chain} }}; }}'")
    pop.start_agents(service=CHECKED)
    pop.box.set_next_hops([1])
    pop.drain_to(1, [2])
    ports = iter(range(5000, 10_000))

    def is_suspended():
        with inside(pop.box.client_namespace(1)), socket.socket() as banned:
            banned.bind(("", next(ports)))
            banned.connect_ex((names.VIP4, 80))
        return "taker_failing" in pop.box.problems(1)

    wait_for(is_suspended, "the suspension", poll_s=0.2)
    all_are_served(pop)
    pop.box.stop_proxy(1)
    assert all_are_served(pop) == {"2"}


def test_check_that_fails_wrongly_only_moves_clients_to_a_host_whose_check_passes(make_box):
    pop = Pop(make_box(hosts=2))
    pop.start_agents(service=CHECKED)
    pop.wait_all_offer()
    chain = "type filter hook input priority 0; iif lo tcp dport 80 reject with tcp reset;"
    for host, expected in ((1, {"2"}), (2, {"1", "2"})):
        pop.box.shell(host, f"nft 'table ip checks {{ chain input {{ {chain} }}; }}'")
        pop.wait_takers(3 - host, [])
        assert all_are_served(pop) == expected


@pytest.mark.parametrize("hand_off", [True, False])
def test_listener_for_ipv6_only_does_not_let_the_last_ipv4_proxy_drain(make_box, hand_off):
    pop = Pop(make_box(hosts=2))
    pop.box.stop_proxy(2)
    with inside(pop.box.host_namespace(2)):
        listener = socket.create_server(("::", 80), family=socket.AF_INET6)
    with listener:
        pop.start_agents(dataplane={"hand_off": hand_off})
        wait_for(lambda: pop.box.status(1)["members"][0]["ready"], "host 2's report", poll_s=0.2)
        done = pop.box.command(1, "drain")
        assert (done.returncode, pop.box.status(1)["draining"]) == (1, False)
        assert f"only this host serves tcp {names.VIP4}:80, so" in done.stderr
        assert not pop.service(2).get("offered")
        assert pop.box.command(1, "drain", "--force").returncode == 0


@pytest.mark.parametrize("hand_off", [True, False])
def test_drain_is_refused_if_no_peer_names_the_service_that_it_lacks(make_box, hand_off):
    pop, ports = Pop(make_box(hosts=3)), range(81, 88)
    with ExitStack() as stack:
        for host, served in ((1, ports), (2, ports[:3]), (3, ports[3:6])):
            with inside(pop.box.host_namespace(host)):
                for port in served:
                    stack.enter_context(socket.create_server(("", port)))
        services = [{"vip": names.VIP4, "port": [*ports], "protocol": "tcp"}]
        pop.start_agents(dataplane={"hand_off": hand_off}, service=services)
        wait_for(
            lambda: all(member["ready"] for member in pop.box.status(1)["members"]), "the reports"
        )
        wait_for(lambda: pop.box.status(1)["services"][-1]["only_here"], "the problems", poll_s=0.2)
        assert pop.box.command(1, "drain").returncode == 1
        assert pop.box.command(2, "drain").returncode == 0


def test_drain_is_refused_if_the_peers_check_has_never_passed(make_box):
    pop = Pop(make_box(hosts=2))
    chain = "type filter hook input priority 0; tcp dport 80 reject with tcp reset;"
    pop.box.shell(2, f"nft 'table ip broken {{ chain input {{ {chain} }}; }}'")
    pop.start_agents(service=CHECKED)
    pop.wait_takers(2, [1])
    wait_for(lambda: pop.box.status(1)["members"][0]["ready"], "host 2's report", poll_s=0.2)
    wait_for(lambda: pop.service(1)["only_here"] and not pop.box.problems(1), "the empty offers")
    assert pop.box.command(1, "drain").returncode == 1


def test_datagrams_to_a_closed_port_raise_no_problem(make_box):
    pop = Pop(make_box(hosts=2))
    pop.start_agents(service=[{"vip": names.VIP4, "port": [80, 443], "protocol": "udp"}])
    for _ in range(20):
        with inside(pop.box.client_namespace(1)):
            for port in (80, 443) * 100:
                with socket.socket(type=socket.SOCK_DGRAM) as scanner:
                    scanner.sendto(bytes(40), (names.VIP4, port))
        time.sleep(0.5)
        assert not pop.box.problems(1)
