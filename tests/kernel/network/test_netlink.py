# SPDX-License-Identifier: BSD-2-Clause
"""Tests reading and changing the kernel's routes, neighbours and links, with `ip` as oracle."""

from __future__ import annotations

import json
import select
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

import pytest

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.netlink.messages import (
    NDA_DST,
    NDA_FLAGS_EXT,
    NDA_LLADDR,
    NEIGHBOUR,
    NUD_STALE,
    build_request,
    u32,
)
from pyxdp_gossip.linux.netlink.monitor import EVERYTHING, RTM_NEWNEIGH
from pyxdp_gossip.linux.netlink.route_messages import neighbour_request, parse_neighbour
from pyxdp_gossip.linux.netlink.socket import NETLINK_ROUTE, NLM_F_ACK, NLM_F_CREATE, NetlinkSocket
from tests.descriptors import descriptors
from tests.waiting import WAIT_TIMEOUT_MS, WAIT_TIMEOUT_S, wait_for

OWN = {4: IPv4Address("10.71.0.1"), 6: IPv6Address("fd71::1")}
PEER4 = IPv4Address("10.71.0.2")
PEER6 = IPv6Address("fd71::2")
FAR4 = IPv4Address("10.99.0.9")
FAR6 = IPv6Address("fd99::9")
GROUP = IPv4Address("239.192.7.2")
EXT_VALIDATED = 4  # NTF_EXT_EXT_VALIDATED of linux/neighbour.h.


class Pair:
    """Host `a` with device a0 (10.71.0.1) beside host `b` with b0 (10.71.0.2 and .3)."""

    def __init__(self, netns: Callable[[str], Any], veth: Callable[..., None]) -> None:
        self.a, self.b = netns("a"), netns("b")
        veth(self.a, "a0", self.b, "b0")
        self.a.ip("addr add 10.71.0.1/24 dev a0")
        self.a.ip("addr add fd71::1/64 dev a0")
        for last in (2, 3):
            self.b.ip(f"addr add 10.71.0.{last}/24 dev b0")
            self.b.ip(f"addr add fd71::{last}/64 dev b0")

    def show(self, words: str, namespace: Any = None) -> Any:
        return json.loads((namespace or self.a).ip(f"-j -d {words}") or "[]")

    def mac(self, device: str = "b0") -> bytes:
        namespace = self.a if device == "a0" else self.b
        (link,) = self.show(f"link show dev {device}", namespace)
        return bytes.fromhex(link["address"].replace(":", ""))

    def index(self) -> int:
        return int(self.show("link show dev a0")[0]["ifindex"])

    def resolve(self, destination: Any) -> netlink.NextHop | None:
        return self.a.run(netlink.resolve, destination, OWN[destination.version])

    def keep(self, destination: Any) -> netlink.Neighbour | None:
        return self.a.run(netlink.keep_neighbour, destination, OWN[destination.version])

    def resolved(self, destination: Any, follower: netlink.NetlinkMonitor) -> netlink.NextHop:
        """Waits on the netlink monitor, as the node does, until the next hop is resolved."""
        while (hop := self.resolve(destination)) is None:
            changed(follower)
        return hop

    def neighbour(self, address: Any) -> dict[str, Any]:
        found = self.show(f"neigh show to {address} dev a0")
        return found[0] if found else {}


@pytest.fixture
def pair(netns: Callable[[str], Any], veth: Callable[..., None]) -> Pair:
    return Pair(netns, veth)


@pytest.fixture
def follower(pair: Pair) -> Any:
    with pair.a.run(netlink.NetlinkMonitor) as made:
        yield made


def readable(descriptor: Any, timeout_ms: int = WAIT_TIMEOUT_MS) -> bool:
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(timeout_ms))


def changed(follower: netlink.NetlinkMonitor) -> frozenset[str]:
    assert readable(follower), "the follower stayed silent"
    return follower.drain()


def read_until(follower: netlink.NetlinkMonitor, kind: str) -> None:
    while kind not in changed(follower):
        pass


def test_link_is_what_ip_link_shows(pair: Pair) -> None:
    (shown,) = pair.show("link show dev a0")
    link = pair.a.run(netlink.link, "a0")
    assert (link.index, link.name, link.mtu) == (shown["ifindex"], "a0", shown["mtu"])
    assert link.mac == pair.mac("a0")
    assert (link.up, link.kind) == (True, shown["linkinfo"]["info_kind"])


def test_rx_queues_are_those_in_use_not_those_allocated(netns: Any) -> None:
    host = netns("q")
    host.ip("link add q0 numrxqueues 4 numtxqueues 4 type veth peer name q1")
    host.exec("ethtool -L q0 rx 3 tx 4")
    found = host.run(netlink.link, "q0")
    assert (found.rx_queues, found.tx_queues) == host.run(netlink.queues, found) == (3, 4)
    host.exec("ethtool -L q0 rx 2 tx 3")
    assert host.run(netlink.queues, found) == (2, 3)


def test_deleted_or_recreated_link_has_no_queues(netns: Any) -> None:
    host = netns("q")
    host.ip("link add q0 type veth peer name q1")
    found = host.run(netlink.link, "q0")
    host.ip("link del q0")
    assert host.run(netlink.queues, found) is None
    host.ip("link add q0 type veth peer name q1")
    assert host.run(netlink.queues, found) is None


def test_driver_without_channels_reports_its_allocated_queues(netns: Any) -> None:
    host = netns("q")
    found = host.run(netlink.link, "lo")
    assert host.run(netlink.queues, found) == (found.rx_queues, found.tx_queues) == (1, 1)


def test_link_without_carrier_or_set_down_is_not_up(pair: Pair) -> None:
    pair.b.ip("link set b0 down")
    assert not pair.a.run(netlink.link, "a0").up
    pair.b.ip("link set b0 up")
    pair.a.ip("link set a0 down")
    assert not pair.a.run(netlink.link, "a0").up


def test_unknown_interface_is_refused_with_a_list_of_the_existing_ones(pair: Pair) -> None:
    for name in ("eth9", "", "x" * 40, "a\0b"):
        with pytest.raises(HostError, match=r"^no interface .*; there are: lo, a0$"):
            pair.a.run(netlink.link, name)


def test_first_address_is_global_and_not_multicast(pair: Pair) -> None:
    pair.a.ip("addr flush dev a0")
    pair.a.ip("addr add 169.254.3.4/16 scope link dev a0")
    with pytest.raises(HostError, match="has no global IPv4 address"):
        pair.a.run(netlink.first_address, "a0")
    pair.a.run(netlink.join_group_address, pair.index(), GROUP)
    with pytest.raises(HostError, match="has no global IPv4 address"):
        pair.a.run(netlink.first_address, "a0")
    pair.a.ip("addr add 10.71.0.7/24 dev a0")
    pair.a.ip("addr add 10.71.0.8/24 dev a0")
    assert pair.a.run(netlink.first_address, "a0") == IPv4Address("10.71.0.7")


def test_first_address_is_neither_a_vip_nor_temporary(pair: Pair) -> None:
    """The kernel lists the newest IPv6 address first."""
    vips = {ip_address("2001:db8:100::1"), ip_address("10.70.0.1")}
    pair.a.ip("addr del 10.71.0.1/24 dev a0")
    for address in ("2001:db8:100::1/128", "10.70.0.1/32", "10.71.0.1/24"):
        pair.a.ip(f"addr add {address} dev a0")
    pair.a.exec("sysctl -qw net.ipv6.conf.a0.use_tempaddr=2")
    # This imitates an address from a router advertisement.
    own = ip_address("fd71::5054:ff:fe00:1")
    pair.a.ip(f"addr add {own}/64 dev a0 mngtmpaddr valid_lft 9000 preferred_lft 8000")
    wait_for(lambda: "temporary" in pair.a.ip("-6 addr show dev a0"), "a temporary address")
    assert pair.a.run(netlink.first_address, "a0", 6, vips) == own
    assert pair.a.run(netlink.first_address, "a0", 4, vips) == OWN[4]


@pytest.mark.parametrize("peer", [PEER4, PEER6])
def test_managed_neighbour_resolves_to_the_peers_mac(
    pair: Pair, follower: netlink.NetlinkMonitor, peer: Any
) -> None:
    assert pair.resolve(peer) is None
    kept = pair.keep(peer)
    hop = pair.resolved(peer, follower)
    assert hop == netlink.NextHop(
        interface_index=pair.index(),
        source_mac=pair.mac("a0"),
        destination_mac=pair.mac(),
        mtu=1500,
        gateway=None,
    )
    assert kept is not None
    assert "managed" in pair.a.ip(f"neigh show to {peer} dev a0")
    assert pair.keep(peer) == kept
    pair.a.run(netlink.release_neighbour, kept)
    assert "managed" not in pair.a.ip(f"neigh show to {peer} dev a0")
    assert pair.resolve(peer) == hop


def test_ipv4_route_over_an_ipv6_gateway_gives_that_gateways_mac(
    pair: Pair, follower: netlink.NetlinkMonitor
) -> None:
    pair.a.ip(f"route add 10.99.0.0/16 via inet6 {PEER6} dev a0")
    pair.keep(FAR4)
    hop = pair.resolved(FAR4, follower)
    assert (hop.gateway, hop.destination_mac) == (PEER6, pair.mac())


@pytest.mark.parametrize("far", [FAR4, FAR6])
def test_route_is_looked_up_with_the_hosts_source_address(
    pair: Pair, follower: netlink.NetlinkMonitor, far: Any
) -> None:
    """In clouds, the traffic of a second NIC has its own routing table."""
    family, via = f"-{far.version}", PEER4 if far.version == 4 else PEER6
    pair.a.ip("link add mgmt type veth peer name far_end mtu 1400")
    pair.a.ip("link set mgmt mtu 1400 up")
    pair.a.ip("link set far_end up")
    pair.a.ip(f"{family} route add default dev mgmt")
    pair.a.ip(f"{family} route add default via {via} dev a0 table 101")
    pair.a.ip(f"{family} rule add from {OWN[far.version]} lookup 101")
    kept = pair.keep(far)
    assert kept == netlink.Neighbour(pair.index(), via)
    hop = pair.resolved(far, follower)
    assert (hop.interface_index, hop.gateway) == (pair.index(), via)
    assert pair.a.run(netlink.path_mtu, far, OWN[far.version]) == 1500


def test_route_stays_valid_while_the_hosts_address_is_removed(
    pair: Pair, follower: netlink.NetlinkMonitor
) -> None:
    pair.a.ip("addr add 10.71.0.9/24 dev a0")
    pair.a.ip("route add 10.99.0.0/16 via 10.71.0.2")
    pair.keep(FAR4)
    before = pair.resolved(FAR4, follower)
    pair.a.exec("sysctl -qw net.ipv4.conf.a0.promote_secondaries=1")
    pair.a.ip("addr del 10.71.0.1/24 dev a0")
    assert pair.resolve(FAR4) == before


@pytest.mark.parametrize("kind", ["blackhole", "unreachable", "prohibit", "throw"])
def test_reject_route_has_no_next_hop(pair: Pair, kind: str) -> None:
    pair.a.ip(f"route add {kind} 10.99.0.0/16")
    assert pair.resolve(FAR4) is None
    assert pair.keep(FAR4) is None


def test_local_and_group_addresses_have_no_next_hop(pair: Pair) -> None:
    pair.a.ip("route add default via 10.71.0.2")
    for text in ("127.0.0.1", "10.71.0.1", "::1", "fd71::1", "239.1.1.1", "10.71.0.255"):
        assert pair.resolve(ip_address(text)) is None


def test_managed_neighbour_is_probed_until_it_replies(
    pair: Pair, follower: netlink.NetlinkMonitor
) -> None:
    pair.a.exec("sysctl -qw net.ipv4.neigh.a0.retrans_time_ms=50")
    pair.a.exec("sysctl -qw net.ipv4.neigh.a0.interval_probe_time_ms=100")
    pair.b.exec("sysctl -qw net.ipv4.conf.b0.arp_ignore=8")
    kept = pair.keep(PEER4)
    assert kept is not None
    assert pair.resolve(PEER4) is None
    pair.b.exec("sysctl -qw net.ipv4.conf.b0.arp_ignore=0")
    assert pair.resolved(PEER4, follower).destination_mac == pair.mac()


def test_neighbour_that_is_removed_is_reported_and_unresolved(
    pair: Pair, follower: netlink.NetlinkMonitor
) -> None:
    pair.keep(PEER4)
    pair.resolved(PEER4, follower)
    follower.drain()
    pair.a.ip(f"neigh del {PEER4} dev a0")
    read_until(follower, "neighbour")
    assert pair.resolve(PEER4) is None


@pytest.mark.parametrize("peer", [PEER4, PEER6])
def test_permanent_entry_of_the_operator_is_left_as_it_is(pair: Pair, peer: Any) -> None:
    pair.a.ip(f"neigh add {peer} lladdr 02:00:00:00:00:55 dev a0 nud permanent")
    before = pair.neighbour(peer)
    kept = pair.keep(peer)
    assert kept is not None
    hop = pair.resolve(peer)
    assert hop is not None
    assert hop.destination_mac == bytes.fromhex("020000000055")
    pair.a.run(netlink.release_neighbour, kept)
    assert before["state"] == ["PERMANENT"]
    assert pair.neighbour(peer) == before


def test_entry_that_the_operator_manages_is_not_released(pair: Pair) -> None:
    pair.a.ip(f"neigh add {PEER4} dev a0 managed")
    kept = pair.keep(PEER4)
    assert kept is not None
    pair.a.run(netlink.release_neighbour, kept)
    assert "managed" in pair.a.ip(f"neigh show to {PEER4} dev a0")


def test_entry_learned_by_a_routing_daemon_is_left_as_it_is(pair: Pair) -> None:
    pair.a.ip(f"neigh add {PEER4} lladdr 02:00:00:00:00:56 dev a0 extern_learn")
    pair.keep(PEER4)
    assert "extern_learn" in pair.a.ip(f"neigh show to {PEER4} dev a0")


@pytest.mark.needs(linux="6.17")
def test_externally_validated_entry_is_left_as_it_is(pair: Pair) -> None:
    """The entry is added without `ip`, because its older releases lack `extern_valid`."""
    fixed = NEIGHBOUR.pack(socket.AF_INET, pair.index(), NUD_STALE, 0, 0)
    values = {NDA_DST: PEER4.packed, NDA_LLADDR: pair.mac(), NDA_FLAGS_EXT: u32(EXT_VALIDATED)}
    with pair.a.run(NetlinkSocket, NETLINK_ROUTE) as kernel:
        kernel.request(build_request(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_ACK, fixed, values))
        pair.a.run(netlink.release_neighbour, pair.keep(PEER4))
        entry = parse_neighbour(kernel.reply(neighbour_request(pair.index(), PEER4)))
    assert (entry.extended, entry.protocol) == (EXT_VALIDATED, 0)


@pytest.mark.parametrize("peer", [PEER4, PEER6])
def test_entry_with_another_protocol_is_resolved_and_keeps_it(
    pair: Pair, follower: netlink.NetlinkMonitor, peer: Any
) -> None:
    pair.a.ip(f"neigh add {peer} dev a0 nud failed protocol 77")
    kept = pair.keep(peer)
    assert pair.resolved(peer, follower).destination_mac == pair.mac()
    assert pair.a.run(netlink.kept_neighbours, pair.index()) == []
    pair.a.run(netlink.release_neighbour, kept)
    assert pair.neighbour(peer)["protocol"] == "77"
    assert "managed" not in pair.neighbour(peer)


def test_router_flag_survives_keeping_and_releasing(pair: Pair) -> None:
    pair.a.ip(f"neigh add {PEER4} lladdr {pair.mac().hex(':')} dev a0 nud reachable router")
    for _ in range(2):  # The second round finds the protocol that the first one has left.
        kept = pair.keep(PEER4)
        assert {"managed", "router"} <= pair.neighbour(PEER4).keys()
        pair.a.run(netlink.release_neighbour, kept)
        assert {"managed", "router"} & pair.neighbour(PEER4).keys() == {"router"}


def test_neighbour_on_a_removed_interface_is_released_silently(pair: Pair) -> None:
    kept = pair.keep(PEER4)
    pair.a.ip("link del a0")
    pair.a.run(netlink.release_neighbour, kept)


def test_link_that_goes_down_and_up_is_reported_and_the_next_hop_returns(
    pair: Pair, follower: netlink.NetlinkMonitor
) -> None:
    pair.keep(PEER4)
    before = pair.resolved(PEER4, follower)
    follower.drain()
    pair.a.ip("link set a0 down")
    read_until(follower, "link")
    assert pair.resolve(PEER4) is None
    pair.a.ip("link set a0 up")
    read_until(follower, "link")
    while pair.keep(PEER4) is None:
        changed(follower)
    assert pair.resolved(PEER4, follower) == before


def test_address_change_is_reported(pair: Pair, follower: netlink.NetlinkMonitor) -> None:
    follower.drain()
    pair.a.ip("addr add 10.71.0.77/24 dev a0")
    read_until(follower, "address")


def test_next_hop_object_counts_as_a_route_change(
    pair: Pair, follower: netlink.NetlinkMonitor
) -> None:
    follower.drain()
    pair.a.ip(f"nexthop add id 5 via {PEER4} dev a0")
    read_until(follower, "route")


def test_only_routes_to_monitored_destinations_are_reported(
    pair: Pair, follower: netlink.NetlinkMonitor
) -> None:
    """Changes are reported in order, so the address change marks the end of the route change."""
    follower.set_destinations([PEER4])
    follower.drain()
    pair.a.ip("route add 10.99.0.0/16 via 10.71.0.2")
    pair.a.ip("addr add 10.72.0.77/24 dev a0")
    seen = changed(follower)
    while "address" not in seen:
        seen |= changed(follower)
    assert "route" not in seen
    for route in (f"{PEER4}/32 dev a0", "10.71.0.0/25 dev a0", "default dev a0", "::/0 dev a0"):
        follower.drain()
        pair.a.ip(f"route add {route}")
        read_until(follower, "route")


def test_change_between_subscription_and_snapshot_is_not_lost(pair: Pair) -> None:
    with pair.a.run(netlink.NetlinkMonitor) as follower:
        pair.a.ip("route add 10.99.0.0/16 via 10.71.0.2")
        read_until(follower, "route")


def test_routine_probes_of_a_neighbour_are_no_change(
    pair: Pair, follower: netlink.NetlinkMonitor
) -> None:
    for namespace, device in ((pair.a, "a0"), (pair.b, "b0")):
        namespace.exec(f"sysctl -qw net.ipv6.conf.{device}.disable_ipv6=1")
    mac = pair.mac().hex(":")
    follower.drain()
    pair.a.ip(f"neigh replace {PEER4} lladdr {mac} dev a0 nud reachable")
    read_until(follower, "neighbour")
    for state in ("stale", "reachable", "delay", "reachable"):
        pair.a.ip(f"neigh replace {PEER4} lladdr {mac} dev a0 nud {state}")
    pair.a.ip("link set a0 alias marker")
    seen: set[str] = set()
    while "link" not in seen:
        seen |= changed(follower)
    assert "neighbour" not in seen
    pair.a.ip(f"neigh replace {PEER4} lladdr 02:00:00:00:00:57 dev a0 nud reachable")
    read_until(follower, "neighbour")


def test_overflow_is_reported_as_everything_changed(
    pair: Pair, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    overflowed, receive = threading.Event(), NetlinkSocket.receive

    def receive_late(self: NetlinkSocket) -> memoryview:
        assert overflowed.wait(WAIT_TIMEOUT_S)
        return receive(self)

    monkeypatch.setattr(NetlinkSocket, "receive", receive_late)
    with pair.a.run(netlink.NetlinkMonitor) as follower:
        batch = tmp_path / "routes"
        lines = (f"route add 10.80.{n >> 8 & 255}.{n & 255}/32 dev a0" for n in range(20000))
        batch.write_text("\n".join(lines) + "\n")
        pair.a.ip(f"-batch {batch}")
        overflowed.set()
        seen: set[str] = set()
        while seen != EVERYTHING:
            seen |= changed(follower)


def test_known_neighbour_counts_as_new_after_the_cache_overflows(
    pair: Pair, follower: netlink.NetlinkMonitor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyxdp_gossip.linux.netlink.monitor.NEIGHBOURS_MAX", 2)
    for namespace, device in ((pair.a, "a0"), (pair.b, "b0")):
        namespace.exec(f"sysctl -qw net.ipv6.conf.{device}.disable_ipv6=1")
    follower.drain()
    for number in (1, 2, 3):
        pair.a.ip(f"neigh replace 10.71.0.10{number} lladdr 02:00:00:00:00:57 dev a0 nud stale")
        read_until(follower, "neighbour")
    pair.a.ip("neigh replace 10.71.0.101 lladdr 02:00:00:00:00:57 dev a0 nud permanent")
    read_until(follower, "neighbour")


def test_monitor_outlives_its_namespace_and_can_be_closed_twice(pair: Pair) -> None:
    follower = pair.a.run(netlink.NetlinkMonitor)
    pair.a.remove()
    pair.b.remove()
    follower.close()
    follower.close()
    assert follower.drain() == frozenset()
    assert follower.fileno() == -1


def test_monitor_leaves_no_descriptor_and_no_thread(pair: Pair) -> None:
    pair.a.run(netlink.NetlinkMonitor).close()
    before = descriptors()
    for _round in range(5):
        pair.a.run(netlink.NetlinkMonitor).close()
    assert descriptors() <= before
    assert "xg-netlink" not in {thread.name for thread in threading.enumerate()}


def test_group_address_is_joined_by_the_interface_itself(pair: Pair) -> None:
    index = pair.index()
    for _again in range(2):
        pair.a.run(netlink.join_group_address, index, GROUP)
    assert f"inet  {GROUP}" in pair.a.ip("maddr show dev a0")
    for _again in range(2):
        pair.a.run(netlink.leave_group_address, index, GROUP)
    assert str(GROUP) not in pair.a.ip("maddr show dev a0")
    assert str(GROUP) not in pair.a.ip("addr show dev a0")


def test_group_address_without_autojoin_is_refused_with_advice(pair: Pair) -> None:
    pair.a.ip(f"addr add {GROUP}/32 dev a0")
    with pytest.raises(HostError, match="autojoin"):
        pair.a.run(netlink.join_group_address, pair.index(), GROUP)


def test_group_on_a_missing_interface_is_refused_and_left_silently(pair: Pair) -> None:
    with pytest.raises(HostError, match=r"cannot join group 239\.192\.7\.2 on interface 999"):
        pair.a.run(netlink.join_group_address, 999, GROUP)
    pair.a.run(netlink.leave_group_address, 999, GROUP)
    with pytest.raises(ValueError, match="not a multicast address"):
        pair.a.run(netlink.join_group_address, 999, PEER4)


UNPRIVILEGED = """
import os, sys
from ipaddress import IPv4Address
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.tc_filter import Filter
os.setgid(65534); os.setuid(65534)
for call in (
    lambda: netlink.join_group_address(1, IPv4Address("239.192.7.2")),
    lambda: Filter("xg").attach(1, 0),
):
    try:
        call()
    except HostError as error:
        print(error)
print(netlink.link("lo").name)
"""


def test_without_privileges_the_capability_is_named_and_reading_works(pair: Pair) -> None:
    done = subprocess.run(
        ["ip", "netns", "exec", pair.a.name, sys.executable, "-c", UNPRIVILEGED],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    join, attach, name = done.stdout.splitlines()
    assert join.startswith("cannot join group 239.192.7.2")
    assert attach.startswith("cannot attach the ingress filter 'xg'")
    assert join.endswith("CAP_NET_ADMIN is missing; run as root")
    assert attach.endswith("CAP_NET_ADMIN is missing; run as root")
    assert name == "lo"
