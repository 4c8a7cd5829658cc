# SPDX-License-Identifier: BSD-2-Clause
"""Compares the transport with asyncio's own under generated firewalls, NAT, routes and options."""

import socket
import struct
import time
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from scapy.layers.l2 import Ether

from pyxdp_gossip.linux.bpf import tcx
from pyxdp_gossip.linux.netlink import conntrack
from tests.kernel.afxdp import udp_link as net
from tests.kernel.afxdp.udp_endpoint import Endpoint
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.xsk_link import FAR
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61, pytest.mark.needs("namespaces")]

LEASE_S = 1.25 + 0.02  # The coarse clock lags by a tick.
TICK_S = 0.02  # A sender reads the kernel's notifications once in each tick.
PORTS, REDIRECTED = "{ 7, 8 }", 1000
CLIENTS = [addresses[version] for addresses in (net.REMOTE, net.NEIGHBOUR) for version in (4, 6)]
IP, IPV6, ANY = socket.SOL_IP, socket.IPPROTO_IPV6, socket.SOL_SOCKET

# A change is a chain's type, hook and rules; or commands of `ip`; or socket options.
RULES = {
    "allow-list": ("filter hook input", f"ip saddr {net.REMOTE[4]} accept; udp dport {PORTS} drop"),
    "ban": ("filter hook prerouting", f"ip6 saddr {net.REMOTE[6]} drop"),
    "stateful output": ("filter hook output", f"udp sport {PORTS} ct state new drop"),
    "closed output": ("filter hook output", f"ip daddr {net.REMOTE[4]} drop"),
    "dscp": ("filter hook postrouting", "ip dscp set ef; ip6 dscp set af11"),
    "masquerade": ("nat hook postrouting", "masquerade"),
    "redirect": (
        "nat hook prerouting",
        "udp dport 1007 redirect to 7; udp dport 1008 redirect to 8",
    ),
}
ROUTES = {
    "blackhole": [f"route add blackhole {net.REMOTE[4]} metric 1"],
    "prohibit": [f"route add prohibit {net.REMOTE[6]}"],
    "small MTU": [f"route add {net.REMOTE[4]} via 10.9.0.2 mtu 600 metric 2"],
    "route by mark": ["rule add fwmark 7 table 7", "route add default via 10.9.0.2 table 7"],
    "new router": [f"neigh replace fd09::1 lladdr {net.FORWARDER_MAC} dev {FAR}"],
}
OPTIONS = {
    "ttl": [(IP, socket.IP_TTL, 255), (IPV6, socket.IPV6_UNICAST_HOPS, 9)],
    "tos": [(IP, socket.IP_TOS, 0xB8), (IPV6, socket.IPV6_TCLASS, 2)],
    "no DF": [(IP, 10, 0)],
    "route by mark": [(ANY, socket.SO_MARK, 7)],
    "UDP_SEGMENT": [(socket.SOL_UDP, 103, 400)],
    "timestamps": [(ANY, 29, 1), (IP, socket.IP_RECVTOS, 1)],
    "other device": [(ANY, socket.SO_BINDTODEVICE, b"lo")],
}
CHANGES = sorted({*RULES, *ROUTES, *OPTIONS})


@contextmanager
def served(**options):
    with (
        own_namespaces() as netns,
        net.linked(netns) as link,
        closing(Endpoint(link, 7, **options)) as tested,
        closing(Endpoint(link, 8, is_control=True)) as control,
    ):
        yield link, tested, control


def apply(link, name, endpoints):
    if name in RULES:
        chain = "chain c {{ type {} priority 0; {}; }};".format(*RULES[name])
        link.server.exec(f"nft table inet t{CHANGES.index(name)} {{ {chain} }}")
    for command in ROUTES.get(name, ()):
        link.server.ip(command)
    for option in OPTIONS.get(name, ()):
        for endpoint in endpoints:
            endpoint.socket.setsockopt(*option)


def masked(frame, port):
    """Returns a reply's headers without the fields that differ between two sockets."""
    ip = Ether(frame).payload
    fields = [getattr(ip, name, None) for name in ("ttl", "hlim", "tos", "tc", "flags", "dport")]
    return frame[:14], len(frame), ip.src, ip.dst, fields, getattr(ip, "sport", port) - port


def exchange(link, endpoint):
    """Echoes six requests of each flow. Returns what the server and the clients have seen."""
    seen = []
    for client in CLIENTS:
        for shift in (0, REDIRECTED):
            frame = bytes(
                net.request(client, endpoint.port + shift, b"?", client_port=4000 + shift)
            )
            for size in (300, 300, 20, 1000, 1000, 20):
                link.send(frame)
                net.wait_for_softirqs()
                while endpoint.turn():
                    seen.append(endpoint.receive())
                    endpoint.reply(bytes(size))
    return seen, endpoint.errors, [masked(frame, endpoint.port) for frame in link.sent_by_server()]


@pytest.mark.parametrize("is_loaded", [True, False])
def test_conntrack_events_are_subscribed_only_with_the_module(is_loaded, monkeypatch, tmp_path):
    monkeypatch.setattr(conntrack, "COUNT_PATH", str(count := tmp_path / "count"))
    if is_loaded:
        count.write_text("0\n")
    with served() as (link, _, _):
        rows = map(str.split, link.server.exec("cat /proc/net/netlink").splitlines())
        groups = [int(row[3], 16) for row in rows if row[1] == str(conntrack.NETLINK_NETFILTER)]
    assert any(groups) == is_loaded


def compare(names, is_leased):
    with served() as (link, tested, control):
        if is_leased:
            assert exchange(link, tested) == exchange(link, control)
            assert link.through_stack()[0] < 2 * 6 * len(CLIENTS), "no flow had a lease"
        for name in names:
            apply(link, name, (tested, control))
        time.sleep(LEASE_S * is_leased)
        assert exchange(link, tested) == exchange(link, control)


@pytest.mark.parametrize("name", CHANGES)
def test_each_change_applies_to_leased_flows_as_to_a_socket(name):
    compare([name], is_leased=True)


@settings(deadline=None, max_examples=15)
@given(names=st.lists(st.sampled_from(CHANGES), min_size=2, unique=True), is_leased=st.booleans())
def test_generated_hosts_treat_new_and_leased_flows_as_a_socket(names, is_leased):
    compare(names, is_leased)


def echo(link, endpoint, count=3, size=1):
    for _ in range(count):
        link.send(net.request(net.REMOTE[4], 7, b"?"))
        endpoint.receive()
        endpoint.reply(bytes(size))


def batch(link, tmp_path, commands):
    (tmp_path / "batch").write_text("\n".join(commands) + "\n")
    link.server.ip(f"-batch {tmp_path / 'batch'}")
    time.sleep(TICK_S)


def next_hops(link, endpoint):
    """Sends four datagrams to each remote client, and returns their destination MAC addresses."""
    for client in [f"::ffff:{net.REMOTE[4]}", net.REMOTE[6]] * 4:
        endpoint.transport.sendto(b"!", (client, 9))
    endpoint.turn()
    return [frame[:6].hex(":") for frame in link.sent_by_server()]


NEW_MAC = f"lladdr {net.FORWARDER_MAC} dev {FAR}"
OTHER_ROUTES = [f"route add 172.16.{n // 256}.{n % 256} via 10.9.0.2" for n in range(3000)]
# A failover has the commands before the lease, and those during it.
FAILOVERS = {
    "ARP": ([], [f"neigh replace 10.9.0.1 {NEW_MAC}"]),
    "NDP": ([], [f"neigh replace fd09::1 {NEW_MAC}"]),
    "lost neighbour": ([], [f"neigh del 10.9.0.1 dev {FAR}"]),
    "default route": ([], ["route replace default via 10.9.0.2"]),
    "prefix": ([], [f"route add 203.0.113.{n}/29 via 10.9.0.2" for n in (8, 16, 24)]),
    "withdrawal": (["route add 2001:db8::8/125 via fd09::2"], ["route del 2001:db8::8/125"]),
    "rule": (["route add default via 10.9.0.2 table 7"], ["rule add to 203.0.0.0/9 table 7"]),
    "nexthop": (
        [f"nexthop add id 1 via 10.9.0.2 dev {FAR}", "route add 203.0.113.0/24 nhid 1"],
        ["nexthop del id 1"],
    ),
    "overflow": ([], [*OTHER_ROUTES, f"neigh replace 10.9.0.1 {NEW_MAC}"]),
}


@pytest.mark.parametrize("name", FAILOVERS)
def test_failover_applies_within_the_lease(name, tmp_path):
    with served() as (link, tested, control):
        results = []
        for commands in FAILOVERS[name]:
            batch(link, tmp_path, commands)
            results.append(next_hops(link, tested))
            assert results[-1] == next_hops(link, control)
        assert results[0] != results[1]


@pytest.mark.parametrize("is_own_link", [False, True])
def test_changed_link_ends_the_leases_but_unrelated_changes_do_not(tmp_path, is_own_link):
    unrelated = [
        *OTHER_ROUTES[:100],
        "route add 203.0.113.0/29 via 10.9.0.2",
        "route add 2001:db8::/125 via fd09::2",
        "link add pod up type veth peer inside",
        f"neigh add 10.9.0.1 lladdr {net.FORWARDER_MAC} dev pod",
        f"neigh replace 10.9.0.2 {NEW_MAC}",
        f"neigh replace 10.9.0.1 lladdr {net.ROUTER_MAC} dev {FAR} nud reachable",
    ]
    with served() as (link, tested, _):
        time.sleep(1.1)  # The kernel reports a new link's carrier up to a second late.
        began = time.monotonic()
        next_hops(link, tested)
        before = link.through_stack()[1] + 1  # The link's marker takes the stack.
        batch(link, tmp_path, [f"link set {FAR} mtu 1400"] if is_own_link else unrelated)
        assert next_hops(link, tested) == [net.ROUTER_MAC] * 8
        has_expired = time.monotonic() - began > 1.2
        assert link.through_stack()[1] - before == 2 * is_own_link or has_expired


def test_server_that_keeps_sending_does_not_hold_the_firewall_open():
    with served() as (link, tested, _):
        echo(link, tested)
        link.server.exec("nft table t { chain c { type filter hook input priority 0; drop; }; }")
        frame, end = bytes(net.request(net.REMOTE[4], 7, b"?")), time.monotonic() + LEASE_S
        while time.monotonic() < end:
            link.send(frame)
            tested.reply(b"!")
            time.sleep(0.05)
        link.send(net.request(net.REMOTE[4], 7, b"late"))
        net.wait_for_softirqs()
        assert b"late" not in dict(tested.turn())


def test_new_stateful_firewall_costs_a_leased_flow_at_most_one_reply():
    with served() as (link, tested, _):
        echo(link, tested)
        apply(link, "stateful output", ())
        echo(link, tested, 10, size=100)
        assert len(tested.errors) <= 1


@pytest.mark.parametrize("other_entries", [0, 3000])  # So many notifications overflow the socket.
def test_ban_behind_the_rule_for_established_flows_takes_effect(other_entries):
    def answered(endpoint, sizes):
        for size in sizes:
            for client in CLIENTS:
                link.send(net.request(client, endpoint.port, b"?"))
                net.wait_for_softirqs()
                while endpoint.turn():
                    endpoint.receive()
                    endpoint.reply(bytes(size))
        return {Ether(frame).payload.dst for frame in link.sent_by_server()}

    with served() as (link, tested, control):
        chain = "chain c { type filter hook input priority 0; ct state established accept; };"
        link.server.exec(f"nft table inet t {{ {chain} }}")
        for port in range(other_entries):
            control.transport.sendto(b"!", (net.NEIGHBOUR[6], 10_000 + port))
        link.sent_by_server()
        assert answered(control, [1] * 3) == answered(tested, [1] * 3) == set(CLIENTS)
        bans = f"ip saddr {net.REMOTE[4]} drop; ip6 saddr {net.REMOTE[6]} drop;"
        link.server.exec(f"nft table inet t {{ chain c {{ {bans} }}; }}")
        with link.server.run(socket.socket, socket.AF_NETLINK, socket.SOCK_RAW, 12) as netfilter:
            netfilter.send(struct.pack("=IHHII4x", 20, 0x102, 5, 0, 0))  # This is `conntrack -F`.
            assert netfilter.recv(99)[16:20] == bytes(4)
        tested.turn()
        assert answered(tested, [2, 3]) == answered(control, [2, 3]) == set(net.NEIGHBOUR.values())


def test_local_client_opens_no_flow_for_frames_with_its_address():
    with served() as (link, tested, _), link.server.run(socket.socket, 2, 2) as local:
        local.bind((net.SERVER[4], net.CLIENT_PORT))
        for _ in range(3):
            local.sendto(b"?", (net.SERVER[4], 7))
            tested.receive()
        link.send(
            net.request(net.SERVER[4], 7, b"forged"), net.request(net.REMOTE[4], 7, b"marker")
        )
        assert tested.receive()[0] == b"marker"


def test_new_ipsec_policy_ends_the_leases():
    with served() as (link, tested, _):
        echo(link, tested)
        link.server.ip("xfrm policy add src 192.0.2.0/24 dir in tmpl proto esp")
        time.sleep(LEASE_S)
        before = link.through_stack()[0]
        with pytest.warns(RuntimeWarning, match="IPsec") as caught:
            echo(link, tested, 10)
        assert (link.through_stack()[0] - before, len(caught)) == (10, 1)


def test_socket_buffer_takes_what_the_ring_cannot_and_the_order_stays():
    with served(frames=256) as (link, tested, _):
        tested.socket.setsockopt(ANY, 33, 16 << 20)  # SO_RCVBUFFORCE
        frames = [bytes(net.request(net.REMOTE[4], 7, n.to_bytes(2))) for n in range(600)]
        echo(link, tested)
        link.send(*frames)
        wait_for(lambda: len(tested.turn()) == 600, "all datagrams")
        assert [int.from_bytes(data) for data, _ in tested.received] == list(range(600))


def test_sendto_never_sleeps_for_a_slow_link_and_loses_nothing():
    def sleeps():
        return Path("/proc/thread-self/status").read_text().split("\nvoluntary")[1].split()[1]

    with own_namespaces() as netns, net.linked(netns) as link:
        link.server.ip(f"link add slow link {FAR} up type macvlan mode passthru")
        link.server.ip(f"neigh add {net.REMOTE[4]} lladdr {net.ROUTER_MAC} dev slow")
        link.server.ip(f"route add {net.REMOTE[4]} dev slow")
        link.server.exec(f"tc qdisc add dev {FAR} root tbf rate 10mbit burst 4k limit 8m")
        with closing(Endpoint(link, interface="slow", mode="skb")) as tested:
            before = int(sleeps())
            for _ in range(1000):
                tested.transport.sendto(bytes(1000), (f"::ffff:{net.REMOTE[4]}", 9))
            assert int(sleeps()) - before < 50  # Another thread may take the GIL now and then.
            tested.transport.close()
            wait_for(lambda: tested.turn() or tested.socket.fileno() < 0, "the close", poll_s=0.001)
        assert link.through_stack()[1] < len(link.sent_by_server()) == 1000


def test_flood_from_forged_addresses_takes_no_memory_and_no_lease():
    def resident():
        return int(Path("/proc/self/statm").read_text().split()[1]) * 4096

    frame = net.request(net.REMOTE[4], 7, b"?")
    frame["UDP"].chksum = 0
    head, sizes = bytes(frame), []
    with served() as (link, tested, _):
        for number in range(100_000):  # The id makes up for the address in the header's checksum.
            host, port = divmod(number, 50_000)
            forged = head[:19] + bytes([1 - host]) + head[20:29] + bytes([9 + host])
            link.send(forged + head[30:34] + (5000 + port).to_bytes(2) + head[36:])
            if number % 32 == 31:
                tested.turn().clear()
            if number in (20_000, 99_999):
                sizes.append(resident())
        before = link.through_stack()[0]
        echo(link, tested, 20)
        assert 50_000 < before > link.through_stack()[0] - 20
    assert sizes[1] - sizes[0] < 2 << 20


def test_without_tcx_a_filter_copies_the_headers_and_is_removed(netns, monkeypatch):
    monkeypatch.setattr(tcx, "programs", lambda *_: None)
    with net.linked(netns) as link:
        tested = Endpoint(link)
        echo(link, tested, 20)
        assert "xg_copy_header" in link.server.exec(f"tc filter show dev {FAR} egress")
        link.server.run(tested.close)
        assert link.through_stack()[1] < len(link.sent_by_server()) == 20
        assert "clsact" not in link.server.exec(f"tc qdisc show dev {FAR}")
