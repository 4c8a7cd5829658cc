# SPDX-License-Identifier: BSD-2-Clause
"""Sends generated frames and replies to an ordinary socket and to AF_XDP, and compares the two."""

import socket
from contextlib import closing, suppress
from itertools import count

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from scapy.layers.inet import IP, UDP, fragment
from scapy.layers.inet6 import IPv6, IPv6ExtHdrDestOpt, IPv6ExtHdrFragment, fragment6
from scapy.layers.l2 import Dot1AD, Dot1Q, Ether

import pyxdp_gossip as xg
from tests.kernel.afxdp import udp_link as net
from tests.kernel.afxdp.udp_endpoint import Endpoint
from tests.kernel.xsk_link import FAR
from tests.waiting import WAIT_TIMEOUT_S

PORT, CONTROL_PORT = 7, 8
REPEATS = 6  # The first replies to a client go through the stack.
with_one_link = settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
fragment_ids = count(1)


class Ordinary:
    """The control: one dual-stack socket."""

    port = CONTROL_PORT

    def __init__(self, link):
        self._socket = link.server.run(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM)
        self._socket.bind(("::", self.port))
        self._socket.settimeout(WAIT_TIMEOUT_S)
        self.close = self._socket.close

    def receive(self):
        payload, self._sender = self._socket.recvfrom(65535)
        return payload, self._sender[0].removeprefix("::ffff:"), self._sender[1]

    def reply(self, payload):
        with suppress(OSError):
            self._socket.sendto(payload, self._sender)


class WithSocket:
    port = PORT

    def __init__(self, link):
        self._socket = link.server.run(xg.UdpSocket.open, FAR, self.port)
        self.close, self._waiting = self._socket.close, []

    def receive(self):
        if not self._waiting:  # The markers come last, although each address has its own socket.
            burst = [*next(self._socket.bursts(WAIT_TIMEOUT_S)), *self._socket.datagrams(0)]
            self._waiting = sorted(burst, key=lambda one: one.payload == b"marker")
        self._last = self._waiting.pop(0)
        return self._last.payload, *self._last.sender

    def reply(self, payload):
        self._last.reply(payload)


@pytest.fixture(params=[WithSocket, Endpoint])
def servers(netns, request):
    with (
        net.linked(netns) as link,
        closing(Ordinary(link)) as control,
        closing(request.param(link)) as tested,
    ):
        yield link, control, tested


SOURCES = {
    4: [
        net.REMOTE[4], net.NEIGHBOUR[4], net.UNROUTABLE[4], net.SERVER[4], "10.9.0.255", "0.0.0.0",
        "0.1.2.3", "127.0.0.1", "169.254.0.1", "224.0.0.1", "240.0.0.1", "255.255.255.255",
    ],
    6: [
        net.REMOTE[6], net.NEIGHBOUR[6], net.UNROUTABLE[6], net.SERVER[6], "::", "::1", "fe80::3",
        "ff02::1", "64:ff9b::102:304",
    ],
}  # fmt: skip
DESTINATIONS = {
    4: ["10.9.0.8", "10.9.0.255", "255.255.255.255", "127.0.0.1"],
    6: ["fd09::8", "::1"],
}
DEVIATIONS = {
    "mac": [net.NEIGHBOUR_MAC, "ff:ff:ff:ff:ff:ff", "01:00:5e:00:00:01", "00:00:00:00:00:00"],
    "source_mac": [net.FORWARDER_MAC, "ff:ff:ff:ff:ff:ff", net.SERVER_MAC],
    "tags": [(Dot1Q(vlan=0),), (Dot1Q(vlan=7),), (Dot1AD(vlan=7), Dot1Q(vlan=8))],
    "source": range(12),
    "destination": range(4),
    "has_options": [True],
    "ip_checksum": [1],
    "udp_checksum": [0, 1],
    "udp_len": [0, 7, 8, 9, 3000],
    "port": [0, 65535],
    "fragments": ["all", "first", "reversed"],
    "padding": [1, 30],
    "cut": [1, 9],
}
sizes = st.integers(0, 80) | st.integers(1445, 1480) | st.sampled_from([1200, 3000, 20_000])
deviations = st.lists(st.sampled_from(sorted(DEVIATIONS)), max_size=2).flatmap(
    lambda names: st.fixed_dictionaries({one: st.sampled_from(DEVIATIONS[one]) for one in names})
)


def frames_of(version, size, unusual, port):
    """Returns the frames of one datagram, which deviates from a plain one as `unusual` says."""
    get, number = unusual.get, next(fragment_ids)
    ends = {
        "src": SOURCES[version][get("source", 0) % len(SOURCES[version])],
        "dst": DESTINATIONS[version][get("destination") % len(DESTINATIONS[version])]
        if "destination" in unusual
        else net.SERVER[version],
    }
    udp = UDP(sport=get("port", 4000), dport=port, chksum=get("udp_checksum"), len=get("udp_len"))
    udp /= bytes(at % 251 for at in range(size))
    is_fragmented = "fragments" in unusual or size > 1500
    if version == 4:
        options = b"\1\1\1\0" if get("has_options") else b""
        whole = IP(id=number, options=options, chksum=get("ip_checksum"), **ends) / udp
        packets = fragment(whole, 1000) if is_fragmented else [whole]
    else:
        ip = IPv6(**ends) / IPv6ExtHdrDestOpt() if get("has_options") else IPv6(**ends)
        whole = ip / IPv6ExtHdrFragment(id=number) / udp
        packets = fragment6(whole, 1280) if is_fragmented else [ip / udp]
    packets = {"first": packets[:1], "reversed": packets[::-1]}.get(get("fragments"), packets)
    link = Ether(src=get("source_mac", net.ROUTER_MAC), dst=get("mac", net.SERVER_MAC))
    for tag in get("tags", ()):
        link /= tag
    frames = [bytes(link / one) + bytes(get("padding", 0)) for one in packets]
    return [one[: len(one) - get("cut", 0)] for one in frames]


def delivered(link, server, frames):
    """Returns what a server receives of the frames. One marker ends each of the two paths."""
    plain = net.request(net.REMOTE[4], server.port, b"marker")
    unusual = plain.copy()
    unusual[IP].options = b"\1\1\1\0"
    for version in (4, 4, 6, 6):  # The flows get their leases.
        link.send(net.request(net.REMOTE[version], server.port, b"?"))
        server.receive()
    link.send(*frames, plain, unusual)
    found, markers = [], 0
    while markers < 2:
        one = server.receive()
        markers += one[0] == b"marker"
        found += [one] if one[0] != b"marker" else []
    return found


@with_one_link
@given(version=st.sampled_from([4, 6]), size=sizes, unusual=deviations)
def test_generated_frames_are_delivered_as_by_the_stack(servers, version, size, unusual):
    link, *both = servers
    expected, found = (
        delivered(link, one, frames_of(version, size, unusual, one.port)) for one in both
    )
    assert found == expected


@pytest.mark.parametrize("version", [4, 6])
def test_each_single_deviation_is_delivered_as_by_the_stack(servers, version):
    link, *both = servers
    counts = set()
    for unusual in [{}, *({name: one} for name, some in DEVIATIONS.items() for one in some)]:
        expected, found = (
            delivered(link, one, frames_of(version, 20, unusual, one.port)) for one in both
        )
        assert found == expected, unusual
        counts.add(len(found))
    assert counts == {0, 1}


def described(frame):
    """Returns a frame without the fields that may differ: ids, the flow label and the own port."""
    parsed = Ether(frame)
    ip = parsed[IP] if IP in parsed else parsed[IPv6]
    if UDP not in parsed or IPv6ExtHdrFragment in parsed or (IP in parsed and ip.flags.MF):
        return parsed.dst, ip.src, ip.dst, len(frame)
    checksums = parsed[UDP].chksum, getattr(parsed.getlayer(IP), "chksum", None)
    del parsed[UDP].chksum, ip.chksum
    again = Ether(bytes(parsed))
    assert checksums == (again[UDP].chksum, getattr(again.getlayer(IP), "chksum", None))
    limit = (ip.ttl, ip.flags) if IP in parsed else ip.hlim
    return parsed.dst, ip.src, ip.dst, limit, parsed[UDP].dport, bytes(parsed[UDP].payload)


HOPS = [
    (net.REMOTE, net.ROUTER_MAC),
    (net.NEIGHBOUR, net.NEIGHBOUR_MAC),
    (net.BEHIND_OTHER_ROUTER, net.OTHER_ROUTER_MAC),
    (net.BEHIND_TUNNEL, net.ROUTER_MAC),
    (net.UNROUTABLE, net.FORWARDER_MAC),
]


@with_one_link
@given(
    version=st.sampled_from([4, 6]),
    hop=st.sampled_from(HOPS),
    is_forwarded=st.booleans(),
    size=st.integers(1, 80) | st.sampled_from([524, 525, 1232, 1233, 1252, 1253, 1272, 1273, 1452,
                                               1453, 1472, 1473, 5000, 65507]),
)  # fmt: skip
def test_generated_replies_leave_as_from_the_stack(servers, version, hop, is_forwarded, size):
    link, *both = servers
    client, mac = hop[0][version], net.FORWARDER_MAC if is_forwarded else hop[1]
    payload, results = bytes(at % 251 for at in range(size)), []
    for server in both:
        for _ in range(REPEATS if size < 10_000 else 1):
            link.send(net.request(client, server.port, b"?", mac))
            assert server.receive() == (b"?", client, net.CLIENT_PORT)
            server.reply(payload)
        results.append(list(map(described, link.sent_by_server())))
    assert results[1] == results[0]
    assert bool(results[0]) == (hop[0] is not net.UNROUTABLE)


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("mac", [net.ROUTER_MAC, net.FORWARDER_MAC])
def test_most_of_a_busy_clients_traffic_bypasses_the_stack(servers, version, mac):
    link, _, server = servers
    before = link.through_stack()
    frame = bytes(net.request(net.REMOTE[version], PORT, b"?", mac))
    for _ in range(200):
        link.send(frame)
        server.receive()
        server.reply(bytes(1300))
    received, sent = (now - then for now, then in zip(link.through_stack(), before, strict=True))
    assert [one[:6].hex(":") for one in link.sent_by_server()] == [net.ROUTER_MAC] * 200
    assert sent < 200
    assert received < (1 if isinstance(server, WithSocket) else 200)


@pytest.mark.parametrize("servers", [WithSocket], indirect=True)
def test_short_replies_to_one_time_clients_of_a_router_bypass_the_stack(servers):
    link, _, server = servers
    clients = [f"203.0.113.{number}" for number in range(200)]
    before = link.through_stack()[1]
    link.send(*(net.request(one, PORT, b"?") for one in clients))
    for _ in clients:
        server.receive()
        server.reply(b"!")
    assert link.through_stack()[1] - before < len(clients)
    assert [Ether(one)[IP].dst for one in link.sent_by_server()] == clients


def test_replies_do_not_follow_those_to_a_load_balancer_that_is_a_client_too(servers):
    link, _, server = servers
    for client in ["10.9.0.4"] * REPEATS + [net.REMOTE[4]]:
        link.send(net.request(client, PORT, b"?", net.FORWARDER_MAC))
        server.receive()
        server.reply(b"!")
    assert link.sent_by_server()[-1][:6].hex(":") == net.ROUTER_MAC
