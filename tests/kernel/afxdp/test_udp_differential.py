# SPDX-License-Identifier: BSD-2-Clause
"""Sends generated frames and replies to an ordinary socket and to AF_XDP, and compares the two."""

import socket
import time
from contextlib import closing, suppress
from itertools import count

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from scapy.layers.inet import IP, UDP, fragment
from scapy.layers.inet6 import IPv6, IPv6ExtHdrDestOpt, IPv6ExtHdrFragment, fragment6
from scapy.layers.l2 import Dot1AD, Dot1Q, Ether

import pyxdp_gossip as xg
from tests.kernel.afxdp import udp_link as net
from tests.kernel.afxdp.udp_endpoint import Endpoint
from tests.kernel.xsk_link import FAR
from tests.waiting import WAIT_TIMEOUT_S

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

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
            self._waiting = sorted(burst, key=lambda datagram: datagram.payload == b"marker")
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
    lambda names: st.fixed_dictionaries({name: st.sampled_from(DEVIATIONS[name]) for name in names})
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
    frames = [bytes(link / packet) + bytes(get("padding", 0)) for packet in packets]
    return [frame[: len(frame) - get("cut", 0)] for frame in frames]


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
        datagram = server.receive()
        markers += datagram[0] == b"marker"
        found += [datagram] if datagram[0] != b"marker" else []
    return found


@with_one_link
@given(version=st.sampled_from([4, 6]), size=sizes, unusual=deviations)
def test_generated_frames_are_delivered_as_by_the_stack(servers, version, size, unusual):
    link, *both = servers
    expected, found = (
        delivered(link, endpoint, frames_of(version, size, unusual, endpoint.port))
        for endpoint in both
    )
    assert found == expected


@pytest.mark.parametrize("version", [4, 6])
def test_each_single_deviation_is_delivered_as_by_the_stack(servers, version):
    link, *both = servers
    counts = set()
    for unusual in [{}, *({name: value} for name, some in DEVIATIONS.items() for value in some)]:
        expected, found = (
            delivered(link, endpoint, frames_of(version, 20, unusual, endpoint.port))
            for endpoint in both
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
    before, begin = link.through_stack(), time.monotonic()
    frame = bytes(net.request(net.REMOTE[version], PORT, b"?", mac))
    for _ in range(200):
        link.send(frame)
        server.receive()
        server.reply(bytes(1300))
    received, sent = (now - then for now, then in zip(link.through_stack(), before, strict=True))
    assert [frame[:6].hex(":") for frame in link.sent_by_server()] == [net.ROUTER_MAC] * 200
    assert sent <= net.samples_max(begin)
    assert received <= (0 if isinstance(server, WithSocket) else net.samples_max(begin))


@pytest.mark.parametrize("servers", [WithSocket], indirect=True)
def test_short_replies_to_one_time_clients_of_a_router_bypass_the_stack(servers):
    link, _, server = servers
    clients = [f"203.0.113.{number}" for number in range(200)]
    before = link.through_stack()[1]
    link.send(*(net.request(client, PORT, b"?") for client in clients))
    for _ in clients:
        server.receive()
        server.reply(b"!")
    assert link.through_stack()[1] - before < len(clients)
    assert [Ether(frame)[IP].dst for frame in link.sent_by_server()] == clients


def test_replies_do_not_follow_those_to_a_load_balancer_that_is_a_client_too(servers):
    link, _, server = servers
    for client in ["10.9.0.4"] * REPEATS + [net.REMOTE[4]]:
        link.send(net.request(client, PORT, b"?", net.FORWARDER_MAC))
        server.receive()
        server.reply(b"!")
    assert link.sent_by_server()[-1][:6].hex(":") == net.ROUTER_MAC


SO_RCVBUFFORCE = 33
FLOWS = [net.REMOTE[4], net.REMOTE[6], net.NEIGHBOUR[4]]
client_ports = count(5000)


class Loaded(Endpoint):
    """An echo server that is slow, and changes its own state while datagrams wait."""

    def __init__(self, link, **options):
        super().__init__(link, **options)
        self.link, self.work_s, self.changes = link, 0, {}
        self.is_paused = False

    def datagram_received(self, data, addr):
        assert not self.is_paused
        super().datagram_received(data, addr)
        if self.work_s:
            time.sleep(self.work_s)
        self.transport.sendto(data, addr)
        if change := self.changes.get(len(self.received)):
            getattr(self, change)()

    def pause(self):
        self.is_paused = True
        self.transport.pause_reading()

    def replace_protocol(self):
        self.transport.set_protocol(self)

    def grow_buffer(self):
        self.socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 8 << 20)

    def change_route(self):
        self.link.server.ip(f"route replace {net.REMOTE[4]} via 10.9.0.1 mtu 1400")
        self.link.server.ip(f"route del {net.REMOTE[4]}")

    def end_leases(self):
        time.sleep(1.3)

    def send_more(self):
        self.link.send(*self.unsent[:20])
        del self.unsent[:20]

    def drain(self):
        net.wait_for_softirqs()
        while len(self.received) < len(self.turn()) or self.is_paused:
            if self.is_paused:
                self.turn()
                self.is_paused = False
                self.transport.resume_reading()

    def serve(self, frames, at_once, buffer, work_s, changes):
        """Returns the numbers that each flow has delivered, which it must also have echoed."""
        self.work_s, self.changes, self.unsent = 0, {}, frames[at_once:]
        self.socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, buffer)
        for frame in frames[: len(FLOWS)] * 2:  # The flows get their leases.
            self.link.send(frame)
            self.receive()
        self.link.sent_by_server()
        self.work_s, self.changes = work_s, changes
        self.link.send(*frames[:at_once])
        self.drain()
        numbers = [int.from_bytes(data[-2:]) for data, _ in self.received]
        self.received.clear()
        assert [int.from_bytes(frame[-2:]) for frame in self.link.sent_by_server()] == numbers
        return [
            [number for number in numbers if number % len(FLOWS) == at] for at in range(len(FLOWS))
        ]


@pytest.fixture
def loaded(netns):
    """The control has its own link, because a veth with XDP charges a page for each datagram."""
    with (
        net.linked(netns) as plain,
        net.linked(netns) as link,
        closing(Loaded(plain, is_control=True)) as control,
        closing(Loaded(link)) as tested,
    ):
        yield control, tested


def numbered(total, size):
    """Returns the frames of new flows, which take turns. Each payload ends with its number."""
    port = next(client_ports)
    heads = [bytes(net.request(flow, PORT, bytes(size), client_port=port))[:-4] for flow in FLOWS]
    # The complement before the number keeps the checksum right.
    return [heads[n % len(FLOWS)] + (0xFFFF - n).to_bytes(2) + n.to_bytes(2) for n in range(total)]


def changes_of(*names):
    names = "pause", "replace_protocol", "grow_buffer", *names
    return st.dictionaries(st.integers(1, 100), st.sampled_from(names), max_size=6)


handler_times = st.sampled_from([0, 0.0001, 0.0012])


@settings(with_one_link, max_examples=20)
@given(
    at_once=st.integers(1, 200),
    work_s=handler_times,
    changes=changes_of("send_more", "change_route"),
)
@example(
    at_once=50,
    work_s=0.0001,
    changes={1: "send_more", 2: "end_leases", **dict.fromkeys((3, 4, 5, 6, 60), "send_more")},
)
def test_changes_under_traffic_keep_all_datagrams_in_order(loaded, at_once, work_s, changes):
    frames = numbered(at_once + 120, 64)
    expected, found = (
        endpoint.serve(frames, at_once, 4 << 20, work_s, changes) for endpoint in loaded
    )
    assert found == expected


@pytest.mark.filterwarnings("ignore:.*read this port too slowly")
@settings(with_one_link, max_examples=20)
@given(
    total=st.integers(3, 500),
    size=st.sampled_from([4, 64, 500, 1200]),
    buffer=st.integers(4000, 150_000),
    work_s=handler_times,
    changes=changes_of(),
)
@example(total=500, size=64, buffer=20_000, work_s=0, changes={})
def test_burst_is_queued_as_far_as_by_a_socket(loaded, total, size, buffer, work_s, changes):
    frames = numbered(total, size)
    expected, found = (
        endpoint.serve(frames, total, buffer, work_s, changes) for endpoint in loaded
    )
    for theirs, ours in zip(expected, found, strict=True):
        assert ours == sorted(set(ours))
        assert ours[: len(theirs)] == theirs
    # The kernel rounds each datagram's memory up, and the transport does not.
    assert sum(map(len, found)) <= 1.6 * sum(map(len, expected)) + 2
