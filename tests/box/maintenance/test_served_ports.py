# SPDX-License-Identifier: BSD-2-Clause
"""Tests what `status` reports for each way to serve a port, with each kind of check."""

import re
import signal
import socket

import pytest
from scapy.layers.inet import IP, TCP

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from pyxdp_gossip.popbox.processes import python_command
from tests.box.maintenance import nat, ways
from tests.box.maintenance.pop import ANNOUNCE, WITH_URL, InitPop
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

CHECKS = {
    "no announce": {},
    "none": {"announce": ANNOUNCE | {"check": "none"}},
    "tcp": {"announce": ANNOUNCE},
    "URL of the VIP": {"announce": WITH_URL},
    "URL of another address": {"announce": ANNOUNCE | {"check": f"http://[{names.VIP6}]/health"}},
}


def dead_ports(box):
    text = box.problems(1).get("no_listener", {"text": ""})["text"]
    return set(map(int, re.findall(rf"{names.VIP4}:(\d+)", text)))


def send_late_fins(box, ports):
    """Sends the FINs of forgotten connections, until the host has reset one on each port."""

    def resets():
        return {each["service"]: each["vip_resets"] for each in box.status(1)["services"]}

    def are_reset():
        for port in ports:
            packet = IP(src=names.client_address(1).ipv4, dst=names.VIP4)
            packet /= TCP(sport=20000, dport=port, flags="FA", seq=1, ack=1)
            raw.sendto(bytes(packet), (names.VIP4, 0))
        now = resets()
        return all(now[name] > before[name] for name in (f"tcp {names.VIP4}:{n}" for n in ports))

    before = resets()
    with inside(box.client_namespace(1)):
        raw = socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW)
    with raw:
        wait_for(are_reset, "the resets", poll_s=0.5)


@pytest.mark.parametrize("check", CHECKS)
def test_served_client_ends_no_listener_and_a_dead_port_is_reported(make_box, check):
    pop = InitPop(box := make_box(hosts=1))
    nat.set_rules(box, 1, *ways.NAT)
    box.shell(1, ways.STEER)
    server = box.start_on_host(1, "ways", python_command(ways.__name__))
    server.wait_until(lambda: "ready" in server.log_tail(), "its listeners")
    ports = sorted(ways.PORTS.values())
    service = [*pop.settings["service"], nat.SERVICE | {"port": ports}]
    pop.start_agents(
        service=service, gossip=pop.settings["gossip"] | {"expect": 1}, **CHECKS[check]
    )
    send_late_fins(box, [ways.PORTS["DNAT"]])
    assert not dead_ports(box) - {port for way, port in ways.PORTS.items() if way in ways.HIDDEN}

    with_rule = ways.PORTS["TPROXY with a rule"]
    assert all(nat.is_accepted(box, 1, port) for port in ports if port != with_rule)
    wait_for(lambda: dead_ports(box) <= {with_rule}, "the end of the problem", poll_s=0.2)
    box.shell(1, ways.POLICY_RULE)
    assert nat.is_accepted(box, 1, with_rule)
    send_late_fins(box, [ways.PORTS["TPROXY without a rule"]])
    box.output(1, "status")

    server.stop(signal.SIGKILL)
    box.shell(1, "nft delete table ip box; ip rule del fwmark 1")  # Rules go with their server.
    assert not any(nat.is_accepted(box, 1, port) for port in ports)
    if check == "tcp":
        pop.wait_problem(1, "proxy_down")
        return
    if check == "none":  # Only a port that had a socket here is then expected to have one.
        ports = sorted(set(ports) - ways.TRANSLATED)
    for port in ports:  # The text names only the first few ports.
        pop.reload(
            1, service=[*service[:-1], nat.SERVICE | {"port": [n for n in ports if n >= port]}]
        )
        wait_for(lambda port=port: port in dead_ports(box), f"port {port}", poll_s=0.2)


def test_hand_off_reports_a_proxy_that_has_listened_only_for_a_moment(make_box):
    pop = InitPop(box := make_box(hosts=2))
    pop.start_agents()
    pop.wait_all_offer()
    box.stop_proxy(1)
    pop.wait_problem(1, "no_listener")
    agent = box.agent(1).process
    agent.freeze()  # No poll sees the listener.
    box.start_proxy(1)
    assert nat.is_accepted(box, 1, names.VIP_PORT)
    box.stop_proxy(1)
    agent.send(signal.SIGCONT)
    wait_for(lambda: not dead_ports(box), "the accepted connection's effect", poll_s=0.2)
    pop.wait_takers(1, [2])
    assert nat.is_accepted(box, 1, names.VIP_PORT)
    wait_for(lambda: dead_ports(box), "the report", poll_s=0.2)
