# SPDX-License-Identifier: BSD-2-Clause
"""Tests which services the rules of real `nft` and `iptables` are found to concern."""

import errno
import socket
import subprocess
from dataclasses import replace

import pytest

from pyxdp_gossip.agent.dataplane.checks.host_settings import CHECKS, Setup
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink import nat_rules
from pyxdp_gossip.linux.netlink.nat_rules import CHAINS_MAX, PARSED_MAX, RULES_MAX, dnat_scope
from pyxdp_gossip.linux.netlink.socket import NetlinkError
from pyxdp_gossip.session import Service
from tests import crowding

SERVICES = {
    "web": Service.tcp("198.51.100.1:80"),
    "tls": Service.tcp("198.51.100.200:443"),
    "udp": Service.udp("198.51.100.1:80"),
    "six": Service.tcp("[2001:db8::1]:80"),
}
ALL = " ".join(SERVICES)
TABLE = """flush ruleset
add table inet t
add chain inet t in { type nat hook prerouting priority -100; }
"""
UNRELATED = "add rule inet t in tcp dport 9100 redirect\n"
NFT = {
    "tcp dport 9100 dnat ip to 172.17.0.2:80": "",
    "tcp dport 80 counter redirect to 8080": "web six",
    "tcp dport 80 accept": "",
    "th dport 80 redirect": "web udp six",
    "tcp sport 9100 redirect": "web tls six",
    "tcp dport 81-443 redirect": "tls",
    "tcp dport 1-80 redirect": "web six",
    "tcp dport > 100 redirect": "tls",
    "ip protocol udp redirect": "udp",
    "ip daddr 198.51.100.1 redirect": "web udp",
    "ip daddr 198.51.100.0/24 redirect": "web tls udp",
    "ip daddr 198.51.100.128/25 redirect": "tls",
    "ip saddr 192.0.2.1 redirect": "web tls udp",
    "ip6 daddr 2001:db8::/33 redirect": "six",
    "ip6 daddr 2001:db8::2 redirect": "",
    # These conditions on the port are not understood.
    "tcp dport != 22 redirect": "web tls six",
    "tcp dport != 1-22 redirect": "web tls six",
    "tcp dport { 80, 443 } redirect": "web tls six",
    "tcp dport | 1 == 81 redirect": "web tls six",
    "meta l4proto tcp redirect to tcp dport map { 80 : 8080 }": "web tls six",
    "meta mark 1 redirect": ALL,
}
DOCKER = """*nat
:DOCKER -
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT -p tcp -j REDIRECT
-A POSTROUTING ! -o docker0 -j MASQUERADE
{}
COMMIT
"""
DNAT = "-j DNAT --to-destination 172.17.0.2:80"
IPTABLES = {
    "": "",
    "-i docker0 -j RETURN": "",
    "-j MARK --set-mark 1": "",
    f"! -i docker0 -p tcp -m tcp --dport 9100 {DNAT}": "",
    f"! -i docker0 -p tcp -m tcp --dport 80 {DNAT}": "web",
    f"-d 127.0.0.1 ! -i docker0 -p tcp -m tcp --dport 80 {DNAT}": "",
    "-p udp --dport 70:90 -j REDIRECT": "udp",
    "-p tcp -m multiport --dports 80,443 -j REDIRECT": "web tls",
    "-d 198.51.100.0/25 -j NETMAP --to 10.0.0.0/25": "web udp",
    # With this option, iptables writes a struct xt_tcp, as older versions do for any port.
    f"-p tcp --tcp-option 2 --dport 443 {DNAT}": "tls",
    f"-p tcp --tcp-option 2 ! --dport 22 {DNAT}": "web tls",
}


def concerned(host, rules, command="nft -f -"):
    host.run(lambda: subprocess.run(command.split(), input=rules, text=True, check=True))
    scope = host.run(dnat_scope)
    return " ".join(name for name, service in SERVICES.items() if scope.concerning(service))


def test_conditions_of_native_rules(netns):
    host = netns("host")
    assert {rule: concerned(host, f"{TABLE}add rule inet t in {rule}\n") for rule in NFT} == NFT


@pytest.mark.slow
def test_conditions_of_rules_as_docker_writes_them(netns):
    host = netns("host")
    for rule, expected in IPTABLES.items():
        rules = DOCKER.format(rule and f"-A DOCKER {rule}")
        assert concerned(host, rules, "iptables-nft-restore") == expected, rule
    rules = DOCKER.format("-A DOCKER -d 2001:db8::1 -p tcp --dport 80 -j REDIRECT")
    assert concerned(netns("six"), rules, "ip6tables-nft-restore") == "six"


@pytest.mark.slow
def test_large_rulesets_and_those_of_kube_proxy_may_concern_any_service(netns):
    host = netns("host")
    assert not concerned(host, TABLE + UNRELATED * PARSED_MAX)
    for more in (
        UNRELATED * PARSED_MAX,
        "add rule inet t in counter\n" * RULES_MAX,
        crowding.chains(CHAINS_MAX),
        "add table ip kube-proxy\n",
        "add table ip nat\nadd chain ip nat KUBE-SERVICES\n",
    ):
        assert concerned(host, TABLE + UNRELATED + more) == ALL, more[:40]


def test_limit_on_rules_is_reported_while_it_may_hide_a_missing_proxy(netns):
    def warnings(service):
        (check,) = (check for check in CHECKS if check.name == "NAT rules")
        setup = Setup(None, "native", None, 4, [service])
        return " ".join(host.run(lambda: [fault.text for fault in check.find(setup)]))

    host, web = netns("host"), SERVICES["web"]
    concerned(host, TABLE + UNRELATED * PARSED_MAX)
    assert not warnings(web)
    concerned(host, UNRELATED)
    assert str(web) in warnings(web)
    assert not warnings(replace(web, check="tcp"))
    with host.run(socket.create_server, ("", web.port)):
        assert not warnings(web)
    concerned(host, "add table ip kube-proxy\n")
    assert not warnings(web)


def test_rules_are_read_once_and_an_error_does_not_pass_for_no_rules(netns, monkeypatch):
    def fail(*_):
        raise NetlinkError(errno.ENOMEM, "out of memory")

    host = netns("host")
    assert not concerned(host, TABLE + UNRELATED)
    monkeypatch.setattr(nat_rules, "query_all", fail)
    assert host.run(dnat_scope).matches
    monkeypatch.setattr(nat_rules, "query", fail)
    with pytest.raises(HostError, match="out of memory"):
        host.run(dnat_scope)
