# SPDX-License-Identifier: BSD-2-Clause
"""Tests where the rules of real `nft` and `iptables` are found to send a service's clients."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from pyxdp_gossip.addresses import format_endpoint
from pyxdp_gossip.linux.netlink.dnat_target import DnatTargets
from pyxdp_gossip.session import Service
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


def set_switch(host: Namespace, name: str, value: int) -> None:
    host.run(lambda: Path("/proc/sys/net", name).write_text(str(value)))


@pytest.fixture
def host(netns: Callable[[str], Namespace]) -> Namespace:
    host = netns("host")
    host.ip("link add eth0 type veth peer name eth1")
    host.ip("address add 10.8.0.11/24 dev eth0")
    for version in 4, 6:
        set_switch(host, f"ipv{version}/conf/all/forwarding", 1)
    return host


@pytest.fixture
def find(host: Namespace) -> Find:
    def load_and_find(command: str, rules: str, service: Service) -> str | None:
        host.run(lambda: subprocess.run(command.split(), input=rules, text=True, check=True))
        found = host.run(lambda: targets.target(service))
        return format_endpoint(*found) if found else None

    targets = DnatTargets(["eth0"])
    return load_and_find


def test_targets_of_native_rules(find: Find) -> None:
    assert {rule: find("nft -f -", TABLE.format(rule), WEB) for rule in NFT} == NFT
    rule = "jump web; ip6 daddr 2001:db8::1 tcp dport 80 dnat ip6 to [2001:db8::2]:82"
    assert find("nft -f -", TABLE.format(rule), SIX) == "[2001:db8::2]:82"


@pytest.mark.parametrize("scope", ["all", "eth0"])
@pytest.mark.parametrize("service", [WEB, SIX], ids=["ipv4", "ipv6"])
def test_container_needs_forwarding(
    host: Namespace, find: Find, service: Service, scope: str
) -> None:
    rules = TABLE.format("jump web; tcp dport 80 dnat ip6 to [2001:db8::2]:82")
    assert find("nft -f -", rules, service)
    set_switch(host, f"ipv{service.vip.version}/conf/{scope}/forwarding", 0)
    assert find("true", "", service) is None  # The ruleset has not changed.


def test_container_needs_a_forward_hook_that_cannot_drop(find: Find) -> None:
    rules = TABLE.format(f"tcp dport 80 {TO}")
    other = "table {} f {{ chain c {{ type filter hook {} priority 0; {}; }}; }}"
    cases = {
        ("ip", "forward", "policy accept"): THERE,
        ("ip", "forward", "policy drop"): None,
        ("inet", "forward", "policy drop"): None,
        ("ip", "forward", "policy accept; tcp dport 81 drop"): None,
        ("ip6", "forward", "policy drop"): THERE,
        ("ip", "input", "policy drop"): THERE,
    }
    assert {case: find("nft -f -", rules + other.format(*case), WEB) for case in cases} == cases


@pytest.mark.parametrize("scope", ["all", "eth0"])
def test_loopback_target_needs_route_localnet(host: Namespace, find: Find, scope: str) -> None:
    rules = TABLE.format("tcp dport 80 dnat ip to 127.0.0.1:81; tcp dport 80 dnat ip6 to [::1]:81")
    assert find("nft -f -", rules, WEB) is None
    set_switch(host, f"ipv4/conf/{scope}/route_localnet", 1)
    assert find("true", "", WEB) == "127.0.0.1:81"
    assert find("true", "", SIX) is None
    assert find("nft -f -", TABLE.format("tcp dport 80 dnat ip to 0.0.0.0:81"), WEB) is None


@pytest.mark.parametrize("action", ["redirect to 81", "dnat ip to 10.8.0.11:81"])
def test_local_target_needs_no_forwarding(host: Namespace, find: Find, action: str) -> None:
    set_switch(host, "ipv4/conf/all/forwarding", 0)
    assert find("nft -f -", TABLE.format(f"tcp dport 80 {action}"), WEB) == "10.8.0.11:81"


@pytest.mark.slow
def test_container_behind_a_legacy_filter(find: Find) -> None:
    assert find("nft -f -", TABLE.format(f"tcp dport 80 {TO}"), WEB) == THERE
    assert find("iptables-legacy -P FORWARD DROP", "", WEB) is None


@pytest.mark.slow
def test_targets_of_iptables_rules(find: Find) -> None:
    table = "*nat\n-A PREROUTING {}\nCOMMIT\n"
    found = {rule: find("iptables-nft-restore", table.format(rule), WEB) for rule in IPTABLES}
    assert found == IPTABLES
    rule = "-p tcp --dport 80 -j DNAT --to-destination [2001:db8::2]:82"
    assert find("ip6tables-nft-restore", table.format(rule), SIX) == "[2001:db8::2]:82"


def test_dormant_table_has_no_target(find: Find) -> None:
    rules = TABLE.format("tcp dport 80 redirect to 81").replace("t {", "t { flags dormant;", 1)
    assert find("nft -f -", rules, WEB) is None
