# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the agent reads a bounded part of the host's other tables, and still gets it right."""

from __future__ import annotations

import socket
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from ipaddress import ip_address

import pytest

from pyxdp_gossip.agent.dataplane.checks.default_route import LINKS_MAX
from pyxdp_gossip.agent.health.health import Health
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.netlink import nat_rules
from pyxdp_gossip.linux.netlink.interfaces import RTM_GETLINK
from pyxdp_gossip.linux.netlink.listeners import listener_devices
from pyxdp_gossip.linux.netlink.nat_rules import CHAINS_MAX, GETCHAIN, dnat_rules, has_dnat_rules
from pyxdp_gossip.linux.netlink.routes import default_route
from pyxdp_gossip.linux.netlink.sock_diag import PORT_RANGES_MAX
from pyxdp_gossip.linux.netlink.socket import HEADER, NetlinkSocket
from tests import crowding
from tests.kernel import nodes
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.namespaces import Namespace
from tests.waiting import wait_for

CHAINS, LINKS, SOCKETS = 3 * CHAINS_MAX, LINKS_MAX, 200
FEW = 10  # No dump of the agent's own entries is longer.
DNAT = """add table ip {table}
add chain ip {table} {chain} {{ type nat hook prerouting priority -100; }}
add rule ip {table} {chain} tcp dport 81 redirect to 8080
"""
host, hosts = nodes.host, nodes.hosts


@pytest.fixture
def longest(monkeypatch: pytest.MonkeyPatch) -> Counter[int]:
    """Maps each type of request to the most entries that a thread read, except for the search."""
    counts, dump = Counter[int](), NetlinkSocket.dump

    def counted(self: NetlinkSocket, request: bytes) -> Iterator[tuple[int, memoryview]]:
        kind = HEADER.unpack_from(request)[1]
        for count, entry in enumerate(dump(self, request), 1):
            if threading.current_thread().name != "xg-chains":
                counts[kind] = max(counts[kind], count)
            yield entry

    def list_links(original: Callable[[], list] = socket.if_nameindex) -> list:
        found = original()
        counts[RTM_GETLINK] = max(counts[RTM_GETLINK], len(found))
        return found

    monkeypatch.setattr(NetlinkSocket, "dump", counted)
    monkeypatch.setattr(socket, "if_nameindex", list_links)
    return counts


@pytest.fixture
def space(netns: Callable[[str], Namespace], monkeypatch: pytest.MonkeyPatch) -> Namespace:
    monkeypatch.setattr(nat_rules, "SEARCH_SHARE", 1)
    return netns("crowded")


def feed(space: Namespace, command: str, lines: str) -> None:
    words = ["ip", "netns", "exec", space.name, *command.split(), "-"]
    subprocess.run(words, input=lines, text=True, check=True)


def bind(stack: ExitStack, space: Namespace, ports: list[int]) -> None:
    for port in ports:
        sock = stack.enter_context(space.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM))
        sock.bind(("127.0.0.1", port))


@pytest.mark.slow
@pytest.mark.parametrize("nat", ["", DNAT.format(table="last", chain="in")], ids=["plain", "DNAT"])
def test_agent_reads_a_bounded_part_of_each_table(
    host: AgentHost, longest: Counter[int], monkeypatch: pytest.MonkeyPatch, nat: str
) -> None:
    space, rounds, run_checks = host.namespace, threading.Semaphore(0), Health.run_checks

    def counted(self: Health, now: int) -> object:
        rounds.release()
        return run_checks(self, now)

    feed(space, "nft -f", crowding.chains(CHAINS) + nat)
    feed(space, "ip -batch", crowding.links(LINKS))
    space.ip(f"route add default via 10.8.0.1 dev {DEVICE}")
    with ExitStack() as stack:
        bind(stack, space, list(range(10_000, 10_000 + SOCKETS)))
        node = stack.enter_context(nodes.running(host))
        monkeypatch.setattr(Health, "run_checks", counted)
        longest.clear()
        for change in range(2):
            space.run(crowding.change_ruleset)
            space.ip(f"link set crowd{change} mtu 1400")
            wait_for(lambda: rounds.acquire(blocking=False), "the health checks")
        wait_for(lambda: longest[GETCHAIN] and longest[RTM_GETLINK], "both changes to be read")
        node.status()
    assert longest.pop(GETCHAIN) == CHAINS_MAX + 1
    assert longest.pop(RTM_GETLINK) == LINKS_MAX
    assert max(longest.values()) <= FEW, longest


def test_unchanged_ruleset_is_not_read_again(space: Namespace, longest: Counter[int]) -> None:
    feed(space, "nft -f", crowding.chains(CHAINS))
    assert not space.run(has_dnat_rules)
    assert longest.pop(GETCHAIN) == CHAINS
    assert not space.run(has_dnat_rules)
    assert not longest
    assert "xg-chains" not in [thread.name for thread in threading.enumerate()]


def test_first_call_finds_a_dnat_chain_behind_many_others(space: Namespace) -> None:
    feed(space, "nft -f", crowding.chains(CHAINS) + DNAT.format(table="last", chain="in"))
    assert space.run(has_dnat_rules)


def test_search_follows_a_dnat_chain_in_a_ruleset_that_keeps_changing(
    space: Namespace, longest: Counter[int]
) -> None:
    def after_a_change() -> bool:
        space.run(crowding.change_ruleset)
        return space.run(has_dnat_rules)

    assert not space.run(has_dnat_rules)
    feed(space, "nft -f", crowding.chains(CHAINS) + DNAT.format(table="last", chain="in"))
    wait_for(after_a_change, "the new rule")
    # The rule moves to another chain, and there is no moment without one.
    feed(space, "nft -f", DNAT.format(table="next", chain="in") + "delete table ip last\n")
    assert all(after_a_change() for _ in range(5))
    space.exec("nft flush table ip next")
    wait_for(lambda: not after_a_change(), "the rule's removal")
    assert longest[GETCHAIN] == CHAINS_MAX + 1


def test_chain_of_iptables_needs_no_search(space: Namespace) -> None:
    feed(space, "nft -f", crowding.chains(CHAINS))
    assert not space.run(has_dnat_rules)
    feed(space, "nft -f", DNAT.format(table="nat", chain="PREROUTING"))
    assert space.run(has_dnat_rules)


@pytest.mark.parametrize("chains", [FEW, CHAINS])
def test_summary_changes_with_a_rule_in_the_last_chain(space: Namespace, chains: int) -> None:
    feed(space, "nft -f", DNAT.format(table="crowd", chain="in") + crowding.chains(chains))
    before = space.run(dnat_rules)
    assert space.run(dnat_rules) == before
    space.exec(f"nft add rule ip crowd c{chains - 1} tcp dport 80 redirect to 8080")
    assert space.run(dnat_rules) != before


@pytest.mark.parametrize(
    "ports",
    [[], [1], [65535], [10_001, 10_002, 10_100], list(range(10_001, 10_200, 13))],
    ids=["none", "lowest", "highest", "neighbours", "most"],
)
def test_kernel_returns_only_the_sockets_of_the_wanted_ports(
    space: Namespace, longest: Counter[int], ports: list[int]
) -> None:
    assert len(ports) <= PORT_RANGES_MAX
    with ExitStack() as stack:
        bind(stack, space, [1, *range(10_000, 10_000 + SOCKETS), 65535])
        found = space.run(listener_devices, "udp", ports)
    assert sorted(port for _, port in found) == ports
    assert longest.total() == len(ports)


def test_listeners_are_found_on_more_ports_than_the_filter_has_ranges(space: Namespace) -> None:
    ports = list(range(10_001, 10_000 + SOCKETS, 3))
    with ExitStack() as stack:
        bind(stack, space, list(range(10_000, 10_000 + SOCKETS)))
        assert sorted(port for _, port in space.run(listener_devices, "udp", ports)) == ports


def test_queries_about_one_interface_read_no_others(
    space: Namespace, longest: Counter[int]
) -> None:
    feed(space, "ip -batch", crowding.links(3 * FEW))
    space.ip("link add br0 type bridge")
    space.ip("link set crowd7 master br0")
    space.ip("link add mv0 link br0 type macvlan")
    assert space.run(netlink.lowest_devices, space.run(netlink.index_of, "mv0")) == ["crowd7"]
    assert list(map(str, space.run(netlink.addresses_of, "crowd1"))) == ["198.18.0.1", "2001:2::2"]
    assert not space.run(netlink.duplicates, [ip_address("2001:2::1"), ip_address("2001:db8::1")])
    assert space.run(netlink.index_of, "missing") == 0
    assert max(longest.values()) == 1


@pytest.mark.parametrize(("version", "gateway"), [(4, "192.0.2.1"), (6, "fe80::1")])
def test_next_hops_are_found_beyond_the_interfaces_that_are_tried(
    space: Namespace, version: int, gateway: str
) -> None:
    feed(space, "ip -batch", crowding.links(FEW))
    names = ("crowd8", "crowd9")
    for name in (*names, "guest8", "guest9"):
        space.ip(f"link set {name} up")
    hops = " ".join(f"nexthop via {gateway} dev {name} onlink" for name in names)
    space.ip(f"-{version} route add default {hops}")
    assert sorted(space.run(default_route, version, 0, 2).interfaces) == list(names)
