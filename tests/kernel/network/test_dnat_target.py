# SPDX-License-Identifier: BSD-2-Clause
"""Tests where the rules of real `nft` and `iptables` are found to send a service's clients."""

import subprocess
from collections.abc import Callable

import pytest

from pyxdp_gossip.netlink.dnat_target import DnatTargets
from pyxdp_gossip.session import Service, format_endpoint
from tests.kernel.namespaces import Namespace

WEB, SIX = Service.tcp("198.51.100.1:80"), Service.tcp("[2001:db8::1]:80")
TABLE = """flush ruleset
table inet t {{
    chain sub {{ iifname docker0 return; tcp dport 22 redirect; }}
    chain web {{ tcp dport 80 dnat ip to 172.17.0.2:81; }}
    chain in {{ type nat hook prerouting priority -100; {}; }}
}}
"""
TO, THERE = "dnat ip to 172.17.0.2:81", "172.17.0.2:81"
NFT = {
    f"ip daddr 198.51.100.1 tcp dport 80 counter {TO}": THERE,
    f"ip daddr 198.51.100.0/25 tcp dport 70-90 {TO}": THERE,
    f"ip daddr 198.51.100.0/24 tcp dport != 22 {TO}": THERE,
    f"iifname eth0 tcp dport {{ 80, 443 }} {TO}": THERE,
    f"iif eth0 tcp dport {{ 70-90, 443 }} {TO}": THERE,
    "tcp dport { 22, 25 } redirect; tcp dport { 1-79, 81-90 } redirect; jump web": THERE,
    f"tcp dport != {{ 80, 443 }} redirect; udp dport 80 redirect; tcp dport 80 {TO}": THERE,
    "fib daddr type local jump sub; goto web": THERE,
    "tcp dport 80 dnat ip6 to [2001:db8::2]:82; jump web": THERE,
    "ip daddr 198.51.100.1 dnat ip to 172.17.0.2": "172.17.0.2:80",
    "tcp dport 80 redirect to 8080": "10.8.0.11:8080",
    f"tcp dport 81 {TO}": None,
    f"iifname eth1 tcp dport 80 {TO}": None,
    f"ip saddr 192.0.2.1 tcp dport 80 {TO}": None,
    "meta mark 1 jump web": None,
    "ip saddr 192.0.2.1 accept; jump web": None,
    "ip daddr 198.51.100.1 return; jump web": None,
    "goto sub; jump web": None,
    "tcp dport vmap { 80 : accept, 81 : drop }; jump web": None,
    f"ip daddr . tcp dport {{ 198.51.100.1 . 81, 198.51.100.2 . 80 }} {TO}": None,
    "meta l4proto tcp redirect to tcp dport map { 80 : 8080 }": None,
}
DNAT = "-j DNAT --to-destination 172.17.0.2:81"
IPTABLES = {
    f"-i eth0 -d 198.51.100.1 -p tcp --dport 80 -m comment --comment web {DNAT}": THERE,
    f"-i eth+ -p tcp -m multiport --dports 443,80 {DNAT}": THERE,
    "-p tcp --dport 80 -j REDIRECT --to-ports 8080": "10.8.0.11:8080",
    f"-p tcp -m multiport ! --dports 443,80 {DNAT}": None,
    f"-p tcp --tcp-option 2 --dport 80 {DNAT}": None,
    "-d 198.51.100.0/25 -j NETMAP --to 10.0.0.0/25": None,
}
Find = Callable[[str, str, Service], str | None]


@pytest.fixture
def find(netns: Callable[[str], Namespace]) -> Find:
    def load_and_find(command: str, rules: str, service: Service) -> str | None:
        host.run(lambda: subprocess.run(command.split(), input=rules, text=True, check=True))
        found = host.run(lambda: targets.target(service))
        return format_endpoint(*found) if found else None

    host, targets = netns("host"), DnatTargets(["eth0"])
    host.ip("link add eth0 type veth peer name eth1")
    host.ip("address add 10.8.0.11/24 dev eth0")
    return load_and_find


def test_targets_of_native_rules(find: Find) -> None:
    assert {rule: find("nft -f -", TABLE.format(rule), WEB) for rule in NFT} == NFT
    rule = "jump web; ip6 daddr 2001:db8::1 tcp dport 80 dnat ip6 to [2001:db8::2]:82"
    assert find("nft -f -", TABLE.format(rule), SIX) == "[2001:db8::2]:82"


@pytest.mark.slow
def test_targets_of_iptables_rules(find: Find) -> None:
    table = "*nat\n-A PREROUTING {}\nCOMMIT\n"
    found = {rule: find("iptables-nft-restore", table.format(rule), WEB) for rule in IPTABLES}
    assert found == IPTABLES
    rule = "-p tcp --dport 80 -j DNAT --to-destination [2001:db8::2]:82"
    assert find("ip6tables-nft-restore", table.format(rule), SIX) == "[2001:db8::2]:82"
