# SPDX-License-Identifier: BSD-2-Clause
"""Tests how a `UdpSocket` shares its host: ports, routes, neighbours, and devices without XDP."""

import fcntl
import multiprocessing
import os
import signal
import socket
import struct
import threading
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
from scapy.layers.inet import ICMP, IP, UDP, fragment
from scapy.layers.inet6 import ICMPv6PacketTooBig, IPv6, IPv6ExtHdrFragment, fragment6
from scapy.layers.l2 import Dot1Q, Ether

import pyxdp_gossip as xg
from pyxdp_gossip.afxdp.udp.stack_sockets import SOCKETS_MAX
from tests.kernel.afxdp import udp_link as net
from tests.kernel.afxdp.udp_endpoint import Endpoint
from tests.kernel.namespaces import connect
from tests.kernel.xsk_link import FAR
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools import needs

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

PORT = 7


@pytest.fixture
def link(netns):
    with net.linked(netns) as made:
        yield made


def opened(link, port=PORT, interface=FAR, **options):
    return link.server.run(partial(xg.UdpSocket.open, interface, port, **options))


def one_of(server):
    return next(server.datagrams(WAIT_TIMEOUT_S))


def ordinary(link):
    made = link.server.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
    made.settimeout(WAIT_TIMEOUT_S)
    return made


@pytest.mark.parametrize("version", [4, 6])
def test_port_that_another_socket_has_is_served_with_a_warning(link, version):
    def exchange(server):
        for size in (0, 1, 1000, 3000):
            link.send(net.request(net.REMOTE[version], PORT, b"?"))
            next(server.datagrams(WAIT_TIMEOUT_S)).reply(bytes(size))
        server.send_to(b"!", (net.NEIGHBOUR[version], 9))
        # These slices leave out the IP ids and flow labels, which the kernel chooses.
        sent = link.sent_by_server()
        if version == 4:
            return [frame[:18] + frame[26:] for frame in sent]
        return [frame[18:54] + frame[62 if frame[20] == 44 else 54 :] for frame in sent]

    with opened(link) as server:
        expected = exchange(server)
    assert len(expected) == 7
    with ordinary(link) as other:
        other.bind(("", PORT))
        with pytest.warns(RuntimeWarning, match="ss -lunp"), opened(link) as server:
            assert exchange(server) == expected


def add_vip(link, address):
    link.server.ip("link set lo up")
    link.server.ip(f"addr add {address} dev lo" + " nodad" * (":" in address))
    wait_for(lambda: address in link.server.ip("route show table all type local"), "the route")


def to_vip(address):
    frame = net.request(net.REMOTE[6 if ":" in address else 4], PORT, b"?")
    frame.payload.dst = address
    return frame


def assert_serves(link, server, address):
    link.send(to_vip(address))
    datagram = one_of(server)
    datagram.reply(b"!")
    assert datagram.destination == (address, PORT)
    assert [Ether(frame).payload.src for frame in link.sent_by_server()] == [address]


@pytest.mark.parametrize("vip", ["198.51.100.1", "2001:db8:100::1"])
def test_default_address_serves_a_vip_on_lo_through_af_xdp(link, vip):
    add_vip(link, vip)
    with opened(link) as server:
        assert_serves(link, server, vip)
    assert link.through_stack()[0] == 0


@pytest.mark.parametrize("vip", ["198.51.100.1", "2001:db8:100::1"])
def test_default_address_serves_a_vip_only_once_the_host_has_it(link, vip):
    with opened(link) as server:
        link.send(to_vip(vip))
        assert_serves(link, server, net.SERVER[4])
        add_vip(link, vip)
        assert_serves(link, server, vip)


@pytest.mark.parametrize("vip", ["198.51.100.1", "2001:db8:100::1"])
def test_wildcard_endpoint_receives_for_a_vip_that_is_added_later(link, vip):
    with closing(Endpoint(link)) as endpoint:
        add_vip(link, vip)
        for _ in range(8):  # The later datagrams have a lease.
            link.send(to_vip(vip))
            assert endpoint.receive()[0] == b"?"


def test_default_address_needs_no_address_on_the_interface(link):
    link.server.ip(f"addr flush dev {FAR}")
    add_vip(link, "198.51.100.1")
    with opened(link) as server, ordinary(link) as client:
        link.send(to_vip("198.51.100.1"))
        assert one_of(server).destination[0] == "198.51.100.1"
        client.bind(("127.0.0.1", 0))
        server.send_to(b"!", client.getsockname())
        assert client.recv(9) == b"!"


@pytest.mark.parametrize("taken", ["127.0.0.53", "198.51.100.2"])
def test_default_address_leaves_another_servers_address_to_it(link, taken):
    for vip in ("198.51.100.1", "198.51.100.2"):
        add_vip(link, vip)
    with ordinary(link) as other:
        other.bind((taken, PORT))
        with opened(link) as server:
            for address in (net.SERVER[4], net.SERVER[6], "198.51.100.1"):
                assert_serves(link, server, address)
            link.send(to_vip("198.51.100.2"))
            assert (other.recv(9) if taken == "198.51.100.2" else one_of(server).payload) == b"?"


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("is_default", [True, False])
def test_each_uplink_receives_the_fragments_for_its_own_address(link, netns, version, is_default):
    connect(link.server, "far1", netns("second"), "near1")
    address = None if is_default else net.SERVER[version]
    request = net.request(net.REMOTE[version], PORT, bytes(3000))
    if version == 6:
        request = (
            Ether(src=request.src, dst=request.dst)
            / IPv6(src=net.REMOTE[6], dst=net.SERVER[6])
            / IPv6ExtHdrFragment()
            / request[UDP]
        )
    with opened(link, interface="far1") as other, opened(link, address=address) as server:
        link.send(*(fragment if version == 4 else fragment6)(request, 1280))
        assert not list(other.datagrams(0.1))
        assert one_of(server).payload == bytes(3000)


@pytest.mark.parametrize("option", [socket.SO_REUSEADDR, socket.SO_REUSEPORT])
@pytest.mark.parametrize("address", ["", net.SERVER[4]])
def test_default_address_shares_its_port_with_no_later_socket(link, option, address):
    with opened(link), ordinary(link) as other:
        other.setsockopt(socket.SOL_SOCKET, option, 1)
        with pytest.raises(OSError, match="in use"):
            other.bind((address, PORT))


@pytest.mark.parametrize("has_diag", [True, False])
@pytest.mark.parametrize("taken", ["198.51.100.2", "2001:db8:100::2"])
def test_worker_leaves_a_vip_to_its_reuseport_socket(link, monkeypatch, taken, has_diag):
    if not has_diag:
        refuse = Mock(side_effect=xg.HostError("no udp_diag"))
        monkeypatch.setattr("pyxdp_gossip.linux.netlink.listeners._query", refuse)
    for vip in ("198.51.100.1", taken):
        add_vip(link, vip)
    family = socket.AF_INET6 if ":" in taken else socket.AF_INET
    with link.server.run(socket.socket, family, socket.SOCK_DGRAM) as other:
        other.settimeout(WAIT_TIMEOUT_S)
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        other.bind((taken, PORT))
        with opened(link, queues=[0]) as server:
            assert_serves(link, server, "198.51.100.1")
            assert link.through_stack()[0] == (0 if has_diag else 1)
            link.send(to_vip(taken))
            assert not list(server.datagrams(0.1))
            assert other.recv(9) == b"?"


def test_default_address_leaves_the_vips_to_another_servers_wildcard_socket(link):
    add_vip(link, "198.51.100.1")
    with ordinary(link) as other:
        other.bind(("", PORT))
        with pytest.warns(RuntimeWarning, match="ss -lunp"):
            server = opened(link)
        with server:
            assert_serves(link, server, net.SERVER[4])
            link.send(to_vip("198.51.100.1"))
            assert not list(server.datagrams(0.1))
            assert other.recv(9) == b"?"
        link.server.ip(f"addr flush dev {FAR}")
        with pytest.raises(xg.HostError, match="ss -lunp"):  # No address is left to serve.
            opened(link)


def test_many_addresses_beside_another_server_get_a_limited_number_of_sockets(link):
    add_vip(link, "198.51.100.1")
    link.server.ip("link add many type veth")
    link.server.ip("link set many up")
    for number in range(8):
        link.server.ip(f"route add local 10.96.{number}.0/25 dev many")
    for number in range(2):
        link.server.ip(f"addr add 10.97.0.{number}/32 dev many")
    with ordinary(link) as other:
        other.bind(("127.0.0.53", PORT))
        with opened(link) as server:
            listed = link.server.run(Path("/proc/thread-self/net/udp").read_text)
            assert listed.count(f":{PORT:04X} ") <= SOCKETS_MAX
            for address in (net.SERVER[4], "198.51.100.1"):
                assert_serves(link, server, address)


def test_constructor_serves_an_ip_version_that_only_a_vip_has(link):
    link.server.ip(f"-4 addr flush dev {FAR}")
    add_vip(link, "198.51.100.1")
    with link.server.run(
        lambda: xg.UdpSocket(xg.XskSockets.open(FAR, udp=PORT), PORT, [])
    ) as server:
        link.send(to_vip("198.51.100.1"))
        assert one_of(server).destination[0] == "198.51.100.1"


def test_port_is_reserved_while_it_is_open(link):
    with ordinary(link) as other:
        with opened(link), pytest.raises(OSError, match="in use"):
            other.bind(("", PORT))
        other.bind(("", PORT))


def test_ports_of_an_interface_are_served_by_threads_and_close_in_any_order(link):
    def echo(server):
        for _ in range(500):
            datagram = one_of(server)
            datagram.reply(bytes([datagram.destination[1] == server.port]))

    with opened(link, 53) as first, opened(link, 853) as second:
        threads = [threading.Thread(target=echo, args=(endpoint,)) for endpoint in (first, second)]
        requests = [bytes(net.request(net.REMOTE[4], port, b"?")) for port in (53, 853)]
        for thread in threads:
            thread.start()
        link.send(*requests * 500)
        for thread in threads:
            thread.join()
        assert [frame[42] for frame in link.sent_by_server()] == [1] * 1000
        first.close()
        with ordinary(link) as other:
            other.bind(("", 53))
            link.send(*requests)
            assert (other.recv(9), one_of(second).destination[1]) == (b"?", 853)
    assert link.through_stack()[0] == 1


def test_one_port_of_two_addresses_belongs_to_two_sockets(link):
    link.server.ip("route add local 198.51.0.0/16 dev lo")
    with opened(link, address=net.SERVER[6]) as six, opened(link, address="198.51.64.0/18") as vips:
        for address in ("198.51.0.1", "198.51.100.1"):
            for options in (b"", b"\1\1\1\0"):  # The options send the datagram through the stack.
                frame = net.request(net.REMOTE[4], PORT, b"?")
                frame[IP].dst, frame[IP].options = address, options
                link.send(frame)
        link.send(net.request(net.REMOTE[6], PORT, b"?"))
        assert one_of(six).destination == (net.SERVER[6], PORT)
        datagrams = [one_of(vips), one_of(vips), *vips.datagrams(0)]
        assert vips.reply(datagrams, [b"!"] * len(datagrams)) == 2
    assert [Ether(frame)[IP].src for frame in link.sent_by_server()] == ["198.51.100.1"] * 2


def test_unread_port_does_not_block_another_and_reports_its_losses(link):
    with opened(link, 53) as read:
        unread = opened(link, 853)
        for _ in range(3):
            link.send(*[bytes(net.request(net.REMOTE[4], 853, b"?"))] * 1000)
            link.send(net.request(net.REMOTE[4], 53, b"?"))
            assert one_of(read).destination[1] == 53
        assert not list(read.datagrams(0.01))
        with pytest.warns(RuntimeWarning, match="952 datagrams were lost"):
            unread.close()


@pytest.mark.parametrize("version", [4, 6])
def test_replies_follow_a_path_mtu_that_icmp_reports(link, version):
    def longest_reply():
        datagram.reply(bytes(1400))
        return max(map(len, link.sent_by_server())) - 14

    with opened(link) as server:
        link.send(net.request(net.REMOTE[version], PORT, b"?"))
        datagram = one_of(server)
        server.reply([datagram] * 8, [bytes(1400)] * 8)
        quoted = link.sent_by_server()[-1][14:300]
        error = (
            IP(src="10.9.0.1", dst=net.SERVER[4]) / ICMP(type=3, code=4, nexthopmtu=1300)
            if version == 4
            else IPv6(src="fd09::1", dst=net.SERVER[6]) / ICMPv6PacketTooBig(mtu=1300)
        )
        link.send(Ether(src=net.ROUTER_MAC, dst=net.SERVER_MAC) / error / quoted)
        wait_for(lambda: longest_reply() <= 1300, "the new path MTU")
        assert max(longest_reply() for _ in range(20)) <= 1300


def test_replies_follow_a_new_route_and_its_source_rule(link):
    def next_hops():
        server.reply([datagram] * 8, [b"!"] * 8)
        return {frame[:6].hex(":") for frame in link.sent_by_server()}

    with opened(link) as server:
        link.send(net.request(net.REMOTE[4], PORT, b"?"))
        datagram = one_of(server)
        assert next_hops() == {net.ROUTER_MAC}
        link.server.ip(f"rule add from {net.SERVER[4]} to {net.REMOTE[4]} table 7")
        link.server.ip(f"-4 route add default via inet6 fd09::2 dev {FAR} table 7")
        wait_for(lambda: next_hops() == {net.OTHER_ROUTER_MAC}, "the new route")
        before = link.through_stack()[1]
        assert server.reply([datagram] * 100, [b"!"] * 100) == 100
        assert link.through_stack()[1] - before < 100


def answer(link, server, clients, payload=b"!"):
    """Answers requests from a MAC address that no gateway has, and returns the replies' ones."""
    link.send(*(net.request(client, PORT, b"?", net.FORWARDER_MAC) for client in clients))
    server.reply([one_of(server) for _ in clients], [payload] * len(clients))
    return [frame[:6].hex(":") for frame in link.sent_by_server()]


@pytest.mark.parametrize("version", [4, 6])
def test_behind_vrrp_only_the_clients_of_the_default_route_share_a_header(link, version):
    clients = [f"{net.REMOTE[version][:-1]}{number}" for number in range(1, 200)]
    others = [
        addresses[version] for addresses in (net.BEHIND_OTHER_ROUTER, net.NEIGHBOUR, net.UNROUTABLE)
    ]
    link.server.ip(f"-{version} rule add to {clients[-1]} prohibit")
    with opened(link) as server:
        assert answer(link, server, others * 3) == [net.OTHER_ROUTER_MAC, net.NEIGHBOUR_MAC] * 3
        assert answer(link, server, clients) == [net.ROUTER_MAC] * 198
        assert link.through_stack()[1] < 20
        assert answer(link, server, others) == [net.OTHER_ROUTER_MAC, net.NEIGHBOUR_MAC]
        link.server.ip(f"route add {clients[99]} via {net.NEIGHBOUR[version]}")
        time.sleep(0.02)  # The server reads the notification in the clock's next tick.
        assert answer(link, server, clients[98:100]) == [net.ROUTER_MAC, net.NEIGHBOUR_MAC]


def test_replies_to_one_time_clients_use_all_paths_of_a_default_route(link):
    link.server.ip("route replace default nexthop via 10.9.0.1 nexthop via 10.9.0.2")
    with opened(link) as server:
        macs = answer(link, server, [f"203.0.113.{number}" for number in range(200)])
    assert set(macs[100:]) == {net.ROUTER_MAC, net.OTHER_ROUTER_MAC}


def test_clients_keep_their_routes_if_there_are_too_many_to_list(link, tmp_path):
    routes = [f"route add 172.16.{n // 250}.{n % 250} via 10.9.0.2\n" for n in range(2000)]
    (tmp_path / "batch").write_text("".join(routes))
    link.server.ip(f"-batch {tmp_path / 'batch'}")
    with opened(link) as server:
        macs = answer(link, server, [net.REMOTE[4]] * 8 + ["172.16.7.249"])
    assert macs == [net.ROUTER_MAC] * 8 + [net.OTHER_ROUTER_MAC]


def deny_outgoing(link):
    chain = f"chain c {{ type filter hook output priority 0; udp sport {PORT} drop; }};"
    link.server.exec(f"nft table inet t {{ {chain} }}")


@pytest.mark.parametrize("version", [4, 6])
def test_replies_bypass_an_output_chain_and_follow_the_routes(link, version):
    def replies():
        with opened(link) as server:
            for client in (net.REMOTE, net.NEIGHBOUR, net.BEHIND_OTHER_ROUTER, net.UNROUTABLE):
                link.send(net.request(client[version], PORT, b"?", net.FORWARDER_MAC))
                server.reply([one_of(server)] * 6, map(bytes, (0, 1, 1, 1400, 9, 1400)))
        # These slices leave out the IP ids and flow labels, which the kernel chooses.
        return [
            frame[:18] + frame[20:24] + frame[26:] if version == 4 else frame[:15] + frame[18:]
            for frame in link.sent_by_server()
        ]

    expected = replies()
    deny_outgoing(link)
    assert (replies(), len(expected)) == (expected, 18)
    with opened(link) as server:
        assert not answer(link, server, [net.BEHIND_TUNNEL[version]] * 4, bytes(1400))
        with pytest.raises(xg.HostError, match="not permitted"):
            server.send_to(b"!", (net.REMOTE[version], 9))


def test_reply_behind_an_output_chain_resolves_its_neighbour(link):
    deny_outgoing(link)
    with opened(link) as server:
        answer(link, server, ["10.9.0.99"])
    assert "10.9.0.99" in link.server.ip("neigh show")


def test_dead_neighbours_block_no_call(link):
    # No resolution ends during the test, so a blocking socket would wait forever.
    link.server.exec(f"sysctl -qw net.ipv4.neigh.{FAR}.retrans_time_ms=1000000")
    server = opened(link)
    for number in range(2000):
        server.send_to(bytes(1200), (f"10.9.0.{100 + number % 2}", 53))
    server.send_to(b"alive", (net.NEIGHBOUR[4], 53))
    assert [frame[42:] for frame in link.sent_by_server()] == [b"alive"]
    for number in range(10_000):
        server.send_to(bytes(1200), (f"10.9.0.{100 + number % 100}", 53))
    with pytest.warns(RuntimeWarning, match="the send buffer was full"):
        server.close()


def test_server_outlives_a_link_that_goes_down(link):
    with opened(link) as server:
        link.send(net.request(net.NEIGHBOUR[4], PORT, b"?"))
        datagram = one_of(server)
        server.reply([datagram] * 8, [b"!"] * 8)
        link.server.ip(f"link set {FAR} down")
        server.reply([datagram] * 10_000, [b"lost"] * 10_000)
        assert not list(server.datagrams(0.01))
        link.server.ip(f"link set {FAR} up")
        link.server.ip(f"neigh replace {net.NEIGHBOUR[4]} lladdr {net.NEIGHBOUR_MAC} dev {FAR}")
        wait_for(lambda: "LOWER_UP" in link.server.ip(f"link show {FAR}"), "the carrier")
        server.reply([datagram] * 20, [b"back"] * 20)
        assert sum(frame.endswith(b"back") for frame in link.sent_by_server()) == 20


@pytest.mark.parametrize("address", [net.SERVER[4], "127.0.0.1"])
def test_client_on_the_same_host_is_served(link, address):
    with opened(link, address=address) as server, ordinary(link) as client:
        client.connect((address, PORT))
        for _ in range(8):
            client.send(b"?")
            one_of(server).reply(b"!")
            assert client.recv(9) == b"!"


def test_tun_device_is_served_through_the_stack_with_a_warning(link):
    needs.require("tun")
    tun = link.server.run(os.open, "/dev/net/tun", os.O_RDWR)
    try:
        fcntl.ioctl(tun, 0x400454CA, struct.pack("16sH22x", b"tun0", 0x1001))  # TUNSETIFF
        link.server.exec("sysctl -qw net.ipv6.conf.tun0.disable_ipv6=1")
        link.server.ip("addr add 10.50.0.1/24 dev tun0")
        link.server.ip("link set tun0 up")
        with pytest.raises(xg.HostError, match="not an Ethernet device"):
            opened(link, interface="tun0", mode="copy")
        with pytest.warns(RuntimeWarning, match="only an ordinary socket serves tun0"):
            server = opened(link, interface="tun0")
        with server:
            packet = net.request("10.50.0.2", PORT, b"?")[IP]
            packet.dst = "10.50.0.1"
            os.write(tun, bytes(packet))
            one_of(server).reply(b"!")
            assert IP(os.read(tun, 99)).load == b"!"
            assert (server.statistics().lost, server.sockets.mode) == (0, "")
    finally:
        os.close(tun)


def test_port_beside_another_xdp_program_is_served_through_the_stack(link):
    with link.server.run(lambda: xg.XskSockets.open(FAR, udp=9)):
        with pytest.warns(RuntimeWarning, match="open all ports in one process"):
            server = opened(link)
        with server:
            link.send(net.request(net.REMOTE[4], PORT, b"?"))
            one_of(server).reply(b"!")
    assert len(link.sent_by_server()) == 1


def test_constructor_serves_sockets_that_the_caller_has_opened(link):
    def construct():
        return xg.UdpSocket(xg.XskSockets.open(FAR, udp=PORT), PORT, [])

    with link.server.run(construct) as server:
        link.send(*(net.request(net.REMOTE[version], PORT, b"?") for version in (4, 6)))
        assert server.reply([one_of(server), one_of(server)], [b"!", b"!"]) == 2
    assert len(link.sent_by_server()) == 2
    assert "xdp" not in link.server.ip(f"link show {FAR}")


def test_one_vip_is_served_on_two_uplinks(link, netns):
    connect(link.server, "far1", netns("second"), "near1")
    with opened(link, interface="far1", address=net.SERVER[4]) as second:
        with opened(link, address=net.SERVER[4]) as first:
            link.send(net.request(net.REMOTE[4], PORT, b"?"))
            assert one_of(first).payload == b"?"
            with pytest.raises(xg.HostError, match="twice"):
                opened(link, address=net.SERVER[4])
        link.send(net.request(net.REMOTE[4], PORT, b"through the stack"))
        assert one_of(second).payload == b"through the stack"


def test_forged_broadcast_source_gets_no_reply(link):
    with opened(link) as server:
        link.send(net.request("10.9.0.255", PORT, b"?"), net.request(net.REMOTE[4], PORT, b"?"))
        datagrams = [one_of(server), *server.datagrams(0)]
        assert server.reply(datagrams, [b"!"] * len(datagrams)) == 1
    assert [frame[:6].hex(":") for frame in link.sent_by_server()] == [net.ROUTER_MAC]


def test_busy_ordinary_socket_does_not_starve_another(link):
    def tagged(client):
        frame = net.request(client, PORT, b"?")
        return Ether(src=frame.src, dst=frame.dst) / Dot1Q(vlan=0) / frame.payload

    with opened(link) as server:
        link.send(*[tagged(net.REMOTE[4])] * 50, tagged(net.REMOTE[6]))
        assert net.REMOTE[6] in [one_of(server).sender[0] for _ in range(10)]


def test_forked_child_does_not_keep_the_port(link):
    with opened(link):
        child = multiprocessing.get_context("fork").Process(target=signal.pause)
        child.start()
    try:
        with ordinary(link) as other:
            wait_for(lambda: is_bound(other), "the port")
    finally:
        child.kill()
        child.join()


def test_forked_child_opens_new_sockets_instead_of_the_inherited_ones(link):
    """The child still refers to its parent's fast path, whose sockets the fork has closed."""
    context = multiprocessing.get_context("fork")
    is_port_free = context.Event()

    def serve():
        is_port_free.wait()
        with opened(link) as server:
            link.send(net.request(net.REMOTE[4], PORT, b"?"))
            assert one_of(server).payload == b"?"
        assert link.through_stack()[0] == 0

    child = context.Process(target=serve, daemon=True)
    with opened(link):
        child.start()
    is_port_free.set()
    child.join()
    assert child.exitcode == 0


def is_bound(other):
    with suppress(OSError):
        other.bind(("", PORT))
    return other.getsockname()[1] == PORT


def test_removed_interface_raises_a_host_error_despite_unsent_replies(link):
    with opened(link) as server:
        link.send(net.request(net.NEIGHBOUR[4], PORT, b"?"))
        datagram = one_of(server)
        server.reply([datagram] * 8, [b"!"] * 8)
        link.server.ip(f"link set {FAR} down")
        server.reply([datagram] * 8, [b"!"] * 8)
        link.server.ip(f"link del {FAR}")
        with pytest.raises(xg.HostError, match="is gone"):
            one_of(server)
