# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `explain` and `replay` apply the hand-off rules of a state file."""

from ipaddress import ip_address, ip_network

import pytest
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.l2 import Ether

from pyxdp_gossip.agent.formats.hand_off_rules import HandOffRules
from pyxdp_gossip.cli.replay.replay import destination_of
from pyxdp_gossip.cli.replay.state_file import state_of_dict
from pyxdp_gossip.session import Service

VIP, CLIENT = "198.51.100.1", "203.0.113.9"
LINK = Ether(src="02:00:00:00:00:fe", dst="02:00:00:00:00:01")


def forwarder(host, keys=(), known=(), **service):
    hosts = {
        host: {"id": host, "address": f"10.8.0.{host}", "mac": f"02:00:00:00:00:0{host}"}
        for host in (1, 2, 3)
    }
    tables = {
        "host": hosts.pop(host) | {"hand_off": True} | dict(keys),
        "service": [{"vip": VIP, "port": 443, "protocol": "tcp", **service}],
        "peer": list(hosts.values()),
    }
    return state_of_dict(tables, "state").forwarder(known)


def segment(flags="S", port=51000):
    return bytes(LINK / IP(src=CLIENT, dst=VIP) / TCP(sport=port, dport=443, flags=flags))


def steps(found):
    return [step.name for step in found.steps]


@pytest.mark.parametrize(
    ("keys", "service", "verdict", "step"),
    [
        ({}, {"takers": [2]}, "passed_syn", "wanted"),
        ({}, {"refusal": "draining"}, "passed_no_taker", "no_taker"),
        ({}, {"refusal": "busy", "takers": [2]}, "handed_off", "refused_busy"),
        ({}, {"refusal": "check_failed", "takers": [2]}, "handed_off", "refused_check"),
        ({}, {"refusal": "no_vip", "takers": [2]}, "handed_off", "refused_no_vip"),
        ({"hand_off": False}, {"refusal": "busy", "takers": [2]}, "passed_syn", "absent"),
        (
            {"hand_off_exempt": "203.0.113.0/24"},
            {"refusal": "no_listener", "takers": [2]},
            "passed_exempt",
            "exempt",
        ),
    ],
)
def test_a_syn_from_the_router(keys, service, verdict, step):
    found = forwarder(1, keys, **service).explain(segment())
    assert found.ending == verdict
    assert step in steps(found)


def test_the_flows_are_spread_over_the_takers_and_only_syns_are_handed_off():
    first = forwarder(1, refusal="draining", takers=[2, 3])
    sent = first.forward([segment(port=port) for port in range(1000, 1064)])
    assert {str(destination_of(frame)) for _, frame in sent} == {"10.8.0.2", "10.8.0.3"}
    assert first.explain(segment("A")).ending == "miss_flooded"


def test_a_taker_that_refuses_returns_the_syn_and_it_goes_no_further():
    first = forwarder(1, refusal="draining", takers=[2])
    [(_, handed)] = first.forward([segment()])
    assert forwarder(2).forward([handed])[0][0] == "delivered_syn"
    assert {"handed_here", "wanted"} <= set(steps(forwarder(2).explain(handed)))
    for second in (forwarder(2, refusal="busy", takers=[3]), forwarder(2, {"hand_off": False})):
        [(verdict, returned)] = second.forward([handed])
        assert (verdict, str(destination_of(returned))) == ("syn_returned", "10.8.0.1")
        found = first.explain(returned)
        assert found.ending == "delivered_syn"
        assert "returned_here" in steps(found)


@pytest.mark.parametrize(
    ("first_byte", "kind", "is_new"),
    [(0xC0, "quic", True), (0xE0, "quic", False), (0x40, "quic", False), (0xC0, "none", False)],
)
def test_only_a_quic_initial_is_new_on_the_port_of_a_peers_session(first_byte, kind, is_new):
    service = Service(ip_address(VIP), 443, "udp", sessions=kind)
    session = service, ip_address(CLIENT).packed, 9, 2, False
    host = forwarder(1, known=[session], protocol="udp", sessions=kind)
    payload = bytes([first_byte, 0, 0, 0, 1, 8]).ljust(1200, b"\0")
    found = host.explain(bytes(LINK / IP(src=CLIENT, dst=VIP) / UDP(sport=9, dport=443) / payload))
    assert found.ending == ("passed_udp_new" if is_new else "stray_forwarded")
    assert ("new_quic" in steps(found)) == is_new


def test_exempt_prefixes_are_read_back():
    rules, prefixes = HandOffRules(), ["0.0.0.0/0", "192.0.2.7/32", "2001:db8::/33", "::/0"]
    rules.set_exempt([ip_network(prefix) for prefix in prefixes])
    assert list(map(str, rules.exempt)) == prefixes
