# SPDX-License-Identifier: BSD-2-Clause
"""Tests the gossip sockets over a real veth pair between two network namespaces."""

from __future__ import annotations

import mmap
import select
import socket
import struct
from collections.abc import Callable, Iterator
from ipaddress import ip_address
from typing import Any

import pytest

from pyxdp_gossip._native import READ_BATCH
from pyxdp_gossip.agent.network.gossip_socket import GossipSocket, GossipWakeup
from pyxdp_gossip.agent.network.probes import PROBE_PORTS, ProbeSocket
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.gossip.reset.socket_queries import IN_FLIGHT_MAX
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.header import DatagramType, is_urgent
from tests.waiting import WAIT_TIMEOUT_MS

PORT = 7946

FAMILIES = {
    4: ("10.72.0.1", "10.72.0.2", "239.192.7.1", "/24"),
    6: ("fd72::1", "fd72::2", "ff15::7946", "/64"),
}


def received(gossip: GossipSocket, count: int = 1) -> list[tuple[bytes, tuple[str, int]]]:
    """Waits for `count` datagrams, and returns them with their source addresses."""
    poll = select.poll()
    for fileno in gossip.filenos:
        poll.register(fileno, select.POLLIN)
    rows: list[tuple[bytes, tuple[str, int]]] = []
    while len(rows) < count:
        assert poll.poll(WAIT_TIMEOUT_MS), f"{len(rows)} of {count} datagrams came"
        rows += gossip.receive(count - len(rows))
    return rows


@pytest.fixture(params=FAMILIES)
def pair(
    request: pytest.FixtureRequest, netns: Callable[[str], Any], veth: Callable[..., None]
) -> Iterator[tuple[Any, Any, GossipSocket, GossipSocket]]:
    """Yields the namespaces of two hosts in one multicast group, and their sockets."""
    left_address, right_address, group, prefix = FAMILIES[request.param]
    left, right = netns("l"), netns("r")
    veth(left, "l0", right, "r0")
    # Without duplicate address detection, an IPv6 address can be bound at once.
    left.ip(f"addr add {left_address}{prefix} dev l0 nodad")
    right.ip(f"addr add {right_address}{prefix} dev r0 nodad")
    group_address = ip_address(group)
    with (
        left.run(GossipSocket, "l0", ip_address(left_address), group_address, PORT) as one,
        right.run(GossipSocket, "r0", ip_address(right_address), group_address, PORT) as two,
    ):
        yield left, right, one, two


def addresses(gossip: GossipSocket) -> tuple[str, int]:
    opened = socket.socket(fileno=gossip.filenos[0])
    try:
        name = opened.getsockname()
        return name[0], name[1]
    finally:
        opened.detach()


def is_woken(wakeup: GossipWakeup) -> bool:
    return bool(select.select([wakeup], (), (), 0)[0])


def test_every_datagram_type_but_the_log_wakes_the_agent(pair: Any) -> None:
    _, _, one, two = pair
    envelope = Envelope(1, incarnation=1, salt=1)
    with GossipWakeup(two) as wakeup:
        for kind in DatagramType:
            data = envelope.seal(kind, b"")
            for destination in (None, addresses(two)):
                one.send(destination, data)
                assert received(two) == [(data, addresses(one))]
                assert is_woken(wakeup) == is_urgent(data) == (kind is not DatagramType.LOG)
                wakeup.clear()
                assert not is_woken(wakeup)
    assert one.receive(10) == []  # A host does not receive its own multicast.
    assert one.counters.sent == two.counters.received == 2 * len(DatagramType)


def test_many_unread_log_datagrams_wake_the_agent(pair: Any) -> None:
    """The threshold is UNREAD_MAX in csrc/bpf/gossip_wakeup.bpf.c."""
    _, _, one, two = pair
    data = Envelope(1, incarnation=1, salt=1).seal(DatagramType.LOG, bytes(1300))
    with GossipWakeup(two) as wakeup:
        for _ in range(2):
            for expected in (False, True):
                for _ in range(1 if expected else 512):
                    one.send(None, data)
                    received(two)
                assert is_woken(wakeup) == expected
            wakeup.clear()
            assert not is_woken(wakeup)


def test_receive_returns_at_most_the_requested_number_of_datagrams(pair: Any) -> None:
    _, _, one, two = pair
    for _ in range(5):
        one.send(addresses(two), b"x")
    received(two)
    assert len(received(two, 4)) == 4
    assert two.receive(3) == []


def test_unicast_backlog_does_not_delay_multicast(pair: Any) -> None:
    _, _, one, two = pair
    one.send(addresses(two), b"resolves the neighbour")
    received(two)
    for _ in range(4 * READ_BATCH):
        one.send(addresses(two), b"reply")
    one.send(None, b"heartbeat")
    assert select.select([two.filenos[1]], [], [], WAIT_TIMEOUT_MS / 1000)[0]
    assert b"heartbeat" in [data for data, _ in two.receive(2 * READ_BATCH)]


def test_without_a_group_a_broadcast_goes_to_each_reachable_host(
    netns: Callable[[str], Any],
) -> None:
    space = netns("l")
    own, second, third = (ip_address(f"127.0.0.{number}") for number in (1, 2, 3))
    nowhere = ip_address("10.99.0.1")  # This address sorts first, and there is no route to it.
    with (
        space.run(GossipSocket, "lo", own, None, PORT) as one,
        space.run(GossipSocket, "lo", second, None, PORT) as two,
        space.run(GossipSocket, "lo", third, None, PORT) as three,
    ):
        one.send(None, b"nobody is known yet")
        one.set_destinations([nowhere, second, third, own, second])
        one.send(None, b"to all")
        for other in (two, three):
            assert received(other) == [(b"to all", (str(own), PORT))]
            assert other.receive(10) == []
        assert (one.counters.sent, one.counters.send_failed) == (2, 1)
        one.set_destinations([third])
        one.send(None, b"to the third")
        assert received(three) == [(b"to the third", (str(own), PORT))]
        assert [one.receive(10), two.receive(10)] == [[], []]


def test_without_a_group_no_multicast_group_is_joined(netns: Callable[[str], Any]) -> None:
    space = netns("l")
    space.ip("link add d0 type veth peer name d1")
    space.ip("link set d0 up")
    space.ip("addr add 10.72.0.1/24 dev d0")
    before = space.ip("maddr show dev d0")
    with space.run(GossipSocket, "d0", ip_address("10.72.0.1"), None, PORT) as gossip:
        assert len(gossip.filenos) == 1
        space.run(gossip.rejoin, "d0")
        assert space.ip("maddr show dev d0") == before


def test_send_on_a_down_interface_is_counted_and_does_not_raise(pair: Any) -> None:
    left, _, one, _ = pair
    left.ip("link set l0 down")
    one.send(None, b"lost")
    assert one.counters.send_failed == 1


def test_datagrams_that_were_not_read_in_time_are_counted(pair: Any) -> None:
    _, _, one, two = pair
    # Resolves the neighbour first, because the following datagrams would otherwise be lost.
    one.send(addresses(two), b"before")
    received(two)
    small = socket.socket(fileno=two.filenos[0])
    small.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    small.detach()
    for _ in range(100):
        one.send(addresses(two), bytes(1000))
    while two.receive(64):
        pass
    one.send(addresses(two), b"after")
    received(two)
    assert two.counters.overflowed > 0


def test_missing_interface_is_reported_in_one_line(netns: Callable[[str], Any]) -> None:
    with pytest.raises(HostError, match="'none0' does not exist") as caught:
        netns("l").run(GossipSocket, "none0", ip_address("127.0.0.1"), None, PORT)
    assert "\n" not in str(caught.value)


def test_address_of_another_machine_is_reported_in_one_line(netns: Callable[[str], Any]) -> None:
    namespace = netns("l")
    with pytest.raises(HostError, match=r"check \[host\] address"):
        namespace.run(GossipSocket, "lo", ip_address("10.72.0.9"), None, PORT)
    with pytest.raises(HostError, match=r"check \[host\] address"):
        namespace.run(ProbeSocket, ip_address("10.72.0.9"))


def test_port_in_use_is_reported_in_one_line(netns: Callable[[str], Any]) -> None:
    namespace = netns("l")
    arguments = ("lo", ip_address("127.0.0.1"), None, PORT)
    with (
        namespace.run(GossipSocket, *arguments),
        pytest.raises(HostError, match="ss -lunp"),
    ):
        namespace.run(GossipSocket, *arguments)


def test_probe_socket_receives_a_reply_and_ignores_a_closed_port(
    netns: Callable[[str], Any],
) -> None:
    namespace = netns("l")
    address = ip_address("127.0.0.1")
    with (
        namespace.run(ProbeSocket, address) as probe,
        namespace.run(GossipSocket, "lo", address, None, PORT) as answerer,
    ):
        assert probe.send(str(address), 9, b"nobody")
        assert probe.send(str(address), PORT, struct.pack("!Q", 7))
        ((payload, source),) = received(answerer)
        answerer.send(source, payload)
        assert select.select([probe.fileno()], [], [], WAIT_TIMEOUT_MS / 1000)[0]
        rows: list[tuple[bytes, tuple[str, int]]] = []
        while not rows:
            rows = probe.receive()
        assert rows == [(struct.pack("!Q", 7), ("127.0.0.1", PORT))]


def test_repeated_probes_use_different_source_ports(netns: Callable[[str], Any]) -> None:
    """A repeated probe then takes another path where links and routers balance by flow."""
    namespace = netns("l")
    address = ip_address("127.0.0.1")
    with (
        namespace.run(ProbeSocket, address) as probe,
        namespace.run(GossipSocket, "lo", address, None, PORT) as answerer,
    ):
        ports: set[int] = set()
        while len(ports) < PROBE_PORTS:
            assert probe.send(str(address), PORT, b"again")
            ports.update(source[1] for _payload, source in received(answerer))


def test_probe_socket_holds_the_replies_to_all_queries(netns: Callable[[str], Any]) -> None:
    namespace = netns("l")
    with (
        namespace.run(ProbeSocket, ip_address("127.0.0.1")) as probe,
        namespace.run(socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as answerer,
    ):
        answerer.bind(("127.0.0.1", PORT))
        for _ in range(IN_FLIGHT_MAX):
            assert probe.send("127.0.0.1", PORT, bytes(84))
            answerer.sendto(*answerer.recvfrom(84))
        replies = 0
        while replies < IN_FLIGHT_MAX:
            assert select.select([probe], [], [], WAIT_TIMEOUT_MS / 1000)[0], replies
            replies += len(probe.receive())


MEMBERSHIPS_MAX = 20  # net.ipv4.igmp_max_memberships


@pytest.mark.parametrize("options", ["", "index 90"], ids=["new index", "same index"])
def test_group_is_joined_again_each_time_the_interface_is_recreated(
    netns: Callable[[str], Any], options: str
) -> None:
    space = netns("a")
    address, group = ip_address("10.72.0.1"), ip_address("239.192.7.1")

    def make() -> None:
        space.ip(f"link add d0 {options} type veth peer name d1")
        space.ip("link set d0 up")
        space.ip(f"addr add {address}/24 dev d0")

    make()
    with space.run(GossipSocket, "d0", address, group, PORT) as gossip:
        for _ in range(MEMBERSHIPS_MAX + 2):
            space.ip("link del d0")
            make()
            space.run(gossip.rejoin, "d0")
            assert str(group) in space.ip("maddr show dev d0")


@pytest.mark.parametrize("page_bytes", [4096, 65536])
def test_receive_buffer_holds_4096_datagrams_of_a_page_each(
    netns: Callable[[str], Any], monkeypatch: pytest.MonkeyPatch, page_bytes: int
) -> None:
    """The wake-up filter lets an eighth of them wait (csrc/bpf/gossip_wakeup.bpf.c)."""
    monkeypatch.setattr(mmap, "PAGESIZE", page_bytes)
    with netns("p").run(GossipSocket, "lo", ip_address("127.0.0.1"), None, PORT) as gossip:
        (fileno,) = gossip.filenos
        with socket.fromfd(fileno, socket.AF_INET, socket.SOCK_DGRAM) as same:
            assert same.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) == 4096 * page_bytes
