# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a health check decides for each port, without [announce], and also behind NAT."""

import json
import sys
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.hand_off.pop import Pop
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

CHECK_PORT = 10256
# These are kube-proxy's rules for `externalTrafficPolicy: Local`, with and without a local pod.
RULES = """nft -f - <<END
flush ruleset
table ip proxy {{
    chain translate {{ type nat hook prerouting priority dstnat; tcp dport 9 redirect; {nat}
    }}
    chain refuse {{ type filter hook input priority 0; ct state invalid drop; {drop}
    }}
}}
END"""


def start_health_page(pop, host):
    """Serves a page that passes while the returned file exists."""
    page = pop.box.host_folder(host) / "healthz"
    page.touch()
    argv = [sys.executable, "-m", "http.server", "-d", str(page.parent), str(CHECK_PORT)]
    pop.box.start_on_host(host, "health", argv)
    return page


def service(port, **keys):
    return {"vip": names.VIP4, "port": port, "protocol": "tcp", **keys}


def test_a_failing_check_moves_only_its_own_port(make_box):
    pop = Pop(make_box(hosts=2))
    pages = {host: start_health_page(pop, host) for host in pop.box.host_ids}
    check = f"http://127.0.0.1:{CHECK_PORT}/healthz"
    pop.start_agents(service=[service(80, check=check), service(CHECK_PORT)])
    pop.wait_all_offer()
    pop.box.set_next_hops([1])
    assert set(pop.connect(20).served_by) == {"1"}

    pages[1].unlink()
    pop.wait_takers(2, [])
    assert set(pop.connect(20).served_by) == {"2"}
    assert [service["refusal"] for service in pop.box.status(1)["services"]] == [
        "check_failed",
        None,
    ]

    pages[2].unlink()
    pop.wait_takers(1, [])
    assert set(pop.connect(20).served_by) == {"1"}, "a wrong check must not end the service"
    wait_for(lambda: "proxy_down" in pop.box.problems(1), "the problem", poll_s=0.1)
    assert pop.box.status(1)["ready"]


def test_a_node_without_a_pod_gets_nothing_and_hands_off_its_own(make_box):
    pop, port = Pop(make_box(hosts=3)), 8000
    pages = {host: start_health_page(pop, host) for host in pop.box.host_ids}
    match = f"ip daddr {names.VIP4} tcp dport {port}"
    pop.box.shell(1, RULES.format(nat="", drop=f"{match} ct state new drop"))
    pop.box.shell(2, RULES.format(nat="", drop=f"{match} ct state new drop"))
    pop.box.shell(3, RULES.format(nat=f"{match} dnat to {names.VIP4}:80", drop=""))
    for host in pop.box.host_ids:
        pop.box.shell(host, "nft add table ip kube-proxy")  # The agent recognises it by this name.
    pages[1].unlink()
    pages[2].unlink()
    pop.box.port = port
    pop.box.set_next_hops([1])
    without = pop.connect(20, timeout_s=1)
    assert without.failures == {"timed out": without.opened}

    pop.start_agents(service=[service(port, check=f"http://127.0.0.1:{CHECK_PORT}/healthz")])
    pop.wait_takers(1, [3])
    wait_for(lambda: pop.service(1)["refusal"] == "check_failed", "the first check")
    counts = pop.connect(60, hold_s=2)
    assert counts.served_by == {"3": counts.opened}
    pop.wait_takers(2, [3])
    assert pop.box.problems(2) == {}, "it is normal that a node without clients has no pod"


def test_a_drain_behind_nat_without_a_check_is_reported(make_box):
    pop, port = Pop(make_box(hosts=2)), 8000
    for host in pop.box.host_ids:
        pop.box.shell(host, RULES.format(nat=f"tcp dport {port} dnat to {names.VIP4}:80", drop=""))
    pop.box.port = port
    pop.start_agents(service=[service(port)])
    pop.box.set_next_hops([1])
    pop.drain(1)
    assert set(pop.connect(20, hold_s=0.5).served_by) == {"1"}
    wait_for(lambda: "hand_off_unchecked" in pop.box.problems(1), "the problem", poll_s=0.1)


def test_drain_without_takers_asks_for_no_check_of_a_listener(make_box):
    pop = Pop(make_box(hosts=2))
    pop.start_agents([1], gossip={"expect": 1})
    wait_for(lambda: pop.service(1)["offered"], "the listener")
    pop.drain(1)
    wait_for(lambda: "no_ready_host" in pop.box.problems(1), "the drain", poll_s=0.1)
    assert pop.service(1)["takers"] == []
    assert "hand_off_unchecked" not in pop.box.problems(1)


def test_a_proxy_that_moves_behind_nat_gets_its_connections_again(make_box):
    pop = Pop(make_box(hosts=2))
    pop.box.shell(1, RULES.format(nat="", drop=""))
    start_health_page(pop, 1)
    pop.start_agents()
    pop.wait_all_offer()
    pop.box.set_next_hops([1])
    pop.box.stop_proxy(1)
    pop.wait_takers(2, [])
    assert set(pop.connect(20).served_by) == {"2"}

    pop.box.shell(1, RULES.format(nat=f"tcp dport 80 dnat to {names.VIP4}:{CHECK_PORT}", drop=""))

    def server():
        with inside(pop.box.client_namespace(1)), closing(HTTPConnection(names.VIP4)) as client:
            client.request("HEAD", "/healthz")
            return client.getresponse().getheader("Server", "")

    wait_for(lambda: "SimpleHTTP" in server(), "a reply from host 1", poll_s=0.1)


@pytest.mark.parametrize("port", [80, 8000], ids=["listener", "behind NAT"])
def test_a_late_syn_ack_of_the_first_taker_still_opens_the_connection(make_box, port):
    """The client retransmits its SYN to the second taker, and then acknowledges the first one."""
    pop = Pop(make_box(hosts=3))
    for host in pop.box.host_ids:
        start_health_page(pop, host)
        pop.box.shell(host, RULES.format(nat=f"tcp dport 8000 dnat to {names.VIP4}:80", drop=""))
    pop.box.port = port
    pop.start_agents(service=[service(port, check=f"http://127.0.0.1:{CHECK_PORT}/healthz")])
    pop.wait_all_offer()
    pop.box.set_next_hops([1])
    pop.drain(1)
    in_router = partial(pop.box.run_in, pop.box.router_namespace())
    route = in_router(["ip", "-j", "route", "get", names.client_address(1).ipv4])
    queue = f"tc qdisc replace dev {json.loads(route)[0]['dev']} root tbf limit 1m"
    pop.connect(20)  # This resolves the neighbours.
    in_router(f"{queue} burst 2k rate 8bit".split())

    def have_retransmitted():
        with inside(pop.box.client_namespace(1)):
            lines = Path("/proc/thread-self/net/netstat").read_text().splitlines()
        return int(dict(zip(*map(str.split, lines[:2]), strict=True))["TCPSynRetrans"]) > 100

    with pop.stream() as clients:
        wait_for(have_retransmitted, "retransmitted SYNs", poll_s=0.1)
        in_router(f"{queue} burst 1m rate 1gbit".split())
        counts = clients.finish()
    assert counts.delayed
    assert not counts.failed


def test_tcp_check_follows_a_rule_that_is_only_in_prerouting(make_box):
    pop, port, action = Pop(make_box(hosts=2)), 8000, f"dnat to {names.VIP4}:80"
    for host in pop.box.host_ids:
        pop.box.shell(host, RULES.format(nat=f"iifname eth0 tcp dport {port} {action}", drop=""))
    pop.box.port = port
    pop.start_agents(service=[service(port)], announce={"table": 7946, "check": "tcp"})
    pop.wait_all_offer()
    pop.box.set_next_hops([1])
    assert set(pop.connect(20).served_by) == {"1"}
    pop.box.stop_proxy(1)
    pop.wait_takers(2, [])
    assert set(pop.connect(20).served_by) == {"2"}
    pop.box.start_proxy(1)
    pop.wait_all_offer()
    assert set(pop.connect(20).served_by) == {"1"}
