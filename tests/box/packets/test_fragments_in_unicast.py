# SPDX-License-Identifier: BSD-2-Clause
"""Tests fragmented packets of unknown sessions in a POP without multicast.

Each packet goes to at most one host. A UDP datagram that is in no table opens a new session on the
host where it arrives. A miss is relayed to one host, which is chosen at random for each packet. All
fragments of a packet go to that host, and no AF_XDP loop copies them.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import pytest
from scapy.layers.inet import IP, TCP, fragment
from scapy.layers.l2 import Ether
from scapy.packet import Raw

from pyxdp_gossip.popbox import Box, names
from tests.box.families import ipv4_first, ipv6_first
from tests.box.host_maps import session_key
from tests.box.kept import KeepPop
from tests.box.packets.udp_sockets import udp_socket
from tests.box.pop import RunningPop, nothing_misdelivered
from tests.box.sockets import VIPS
from tests.box.traffic import WINDOW, RawClient, hide_raw_ports, new_port, session_of
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

HOSTS = 4
OWNER, ENTRY = 1, 2  # The host that has the socket, and the host where ECMP sends the packets.
NOWHERE = 99  # An active host to which there is no route.
UDP_SLOTS = {4: 1, 6: 3}  # Each UDP service follows the TCP service of the same VIP.
DATAGRAM_BYTES = 4000  # This makes three fragments at the client's MTU of 1500.
LATER_FRAGMENTS = 2
# Each datagram is relayed to one of three hosts, so some reach the owner and some do not.
DATAGRAMS = 54
REQUESTS = 20
RAW_PORT = 21000
SENT = ("stray_forwarded", "miss_relayed", "miss_flooded", "fragment_forwarded", "fragmented",
        "flood_copies", "misdirected_flooded")  # fmt: skip
RECEIVED = ("delivered_udp", "delivered_stray", "delivered_flood", "delivered_fragment",
            "fragment_refused", "flood_unknown", "misdirected_dropped")  # fmt: skip


@pytest.fixture
def pop(keep_pop: KeepPop) -> RunningPop:
    """Returns a POP of four hosts with configured members, all with AF_XDP loops.

    Its MTU has room for the fragments of an IPv6 client, which cannot be fragmented again.
    """
    service = [
        {"vip": VIPS[version], "port": names.VIP_PORT, "protocol": protocol}
        for version in (4, 6)
        for protocol in ("tcp", "udp")
    ]
    made = keep_pop(settings={"service": service}, hosts=HOSTS, multicast=False, mtu=1600)
    made.box.set_next_hops([ENTRY])
    return made


@contextmanager
def udp_servers(box: Box, family: int, hosts: Sequence[int]) -> Iterator[dict[int, socket.socket]]:
    """Yields an unconnected UDP socket for each of the hosts."""
    with ExitStack() as stack:
        yield {
            host: stack.enter_context(
                udp_socket(box.host_namespace(host), family, VIPS[family], names.VIP_PORT)
            )
            for host in hosts
        }


def client_socket(box: Box, family: int) -> socket.socket:
    """Returns a connected UDP socket, which therefore reports ICMP port unreachable errors."""
    made = udp_socket(box.client_namespace(1), family, "", new_port())
    made.connect((VIPS[family], names.VIP_PORT))
    return made


def connect_to_client(server: socket.socket, client: socket.socket, family: int) -> None:
    """Connects the server's socket to the client, so that the server's kernel has the session."""
    address = names.client_address(1)
    to = address.ipv4 if family == 4 else address.ipv6
    server.connect((to, client.getsockname()[1]))


def assert_silent(*sockets: socket.socket) -> None:
    """Asserts that none of the sockets has received data or an ICMP error."""
    for sock in sockets:
        sock.setblocking(False)
        with pytest.raises(BlockingIOError):
            sock.recv(2 * DATAGRAM_BYTES)


@pytest.mark.full
@ipv4_first
def test_fragmented_datagram_in_no_table_opens_a_session_where_it_arrives(
    pop: RunningPop, family: int
) -> None:
    """This holds even if another host has a socket for the client, because it made no claim."""
    box, payload = pop.box, random.Random(1).randbytes(DATAGRAM_BYTES)
    with client_socket(box, family) as client, udp_servers(box, family, box.host_ids) as servers:
        connect_to_client(servers[OWNER], client, family)
        client.send(payload)
        received, sender = servers[ENTRY].recvfrom(2 * DATAGRAM_BYTES)
        assert received == payload
        servers[ENTRY].sendto(b"got it", sender)
        assert client.recv(100) == b"got it"
        assert_silent(client, *servers.values())
    assert pop.count(ENTRY, "passed_udp_new") == 1
    assert pop.count(ENTRY, "passed_fragment") == LATER_FRAGMENTS
    assert pop.count_all("passed_udp_new", "passed_fragment") == 1 + LATER_FRAGMENTS
    assert pop.count_all(*SENT, *RECEIVED, "fragment_unknown") == 0


def point_nowhere(pop: RunningPop, port: int, family: int) -> None:
    """Makes the datagram a miss: the table of host ENTRY names an owner that has no route."""
    maps = pop.maps(ENTRY)
    maps.add_unreachable_owner(NOWHERE)
    key = session_key(session_of(port, family), UDP_SLOTS[family])
    maps.tamper(family, lambda table: table.put(key, NOWHERE))


@ipv6_first
def test_fragmented_miss_goes_to_one_relay_and_only_its_owner_accepts_it(
    pop: RunningPop, family: int
) -> None:
    box, delivered = pop.box, 0
    with udp_servers(box, family, (ENTRY, 3, 4)) as others:
        for number in range(DATAGRAMS):
            payload = random.Random(number).randbytes(DATAGRAM_BYTES)
            with client_socket(box, family) as client, udp_servers(box, family, [OWNER]) as servers:
                owner = servers[OWNER]
                connect_to_client(owner, client, family)
                point_nowhere(pop, client.getsockname()[1], family)
                client.send(payload)
                wait_received(pop, (number + 1) * (1 + LATER_FRAGMENTS))
                if pop.count(OWNER, "delivered_flood") > delivered:
                    delivered += 1
                    assert owner.recv(2 * DATAGRAM_BYTES) == payload
                    owner.send(b"got it")
                    assert client.recv(100) == b"got it"
                assert_silent(client, owner)
        assert_silent(*others.values())
    assert pop.count(ENTRY, "miss_relayed") == DATAGRAMS
    assert_each_went_to_one(pop, DATAGRAMS, delivered)


def wait_received(pop: RunningPop, fragments: int) -> None:
    """Waits until the relay hosts have accepted or dropped this many fragments."""
    wait_for(lambda: pop.count_all(*RECEIVED) >= fragments, f"{fragments} fragments")


def assert_each_went_to_one(pop: RunningPop, packets: int, delivered: int) -> None:
    """Asserts that each packet's three fragments were all delivered to the owner or all dropped."""
    assert 0 < delivered < packets
    assert pop.count(ENTRY, "fragment_forwarded") == packets * LATER_FRAGMENTS
    assert pop.count_all("miss_relayed", "fragment_forwarded") == packets * (1 + LATER_FRAGMENTS)
    assert pop.count_all(*RECEIVED) == packets * (1 + LATER_FRAGMENTS)
    assert pop.count(OWNER, "delivered_flood") == delivered
    assert pop.count_all("delivered_fragment") == delivered * LATER_FRAGMENTS
    assert pop.count(OWNER, "delivered_fragment") == delivered * LATER_FRAGMENTS
    assert pop.count_all("misdirected_dropped") == packets - delivered
    assert pop.count_all("fragment_refused") == (packets - delivered) * LATER_FRAGMENTS
    assert pop.count_all("flood_copies", "misdirected_flooded", "flood_unknown") == 0
    assert pop.count_all("stray_forwarded", "passed_unowned", "fragment_unknown") == 0


class FragmentingClient(RawClient):
    """A client whose requests have three fragments each, and are misses at host ENTRY."""

    def __init__(self, pop: RunningPop, port: int) -> None:
        super().__init__(pop.box, port)
        self._pop = pop
        self.tries = 0

    def send_again(self, flags: str, payload: bytes = b"", *, back: int = 0) -> None:
        if not payload:
            super().send_again(flags, payload, back=back)
            return
        ports = {"sport": self.port, "dport": names.VIP_PORT, "window": WINDOW}
        tcp = TCP(**ports, flags=flags, seq=self.seq, ack=self.ack)
        taken = self._pop.count(OWNER, "delivered_fragment")
        while self._pop.count(OWNER, "delivered_fragment") == taken:
            self._try_once(tcp / Raw(payload))

    def _try_once(self, segment: TCP) -> None:
        """Sends the segment with a new IP identification, as a kernel does when it retransmits."""
        self.tries += 1
        packet = self._lower[IP].copy()
        packet.id = self.tries
        pieces = fragment(packet / segment, fragsize=24)
        assert len(pieces) == 1 + LATER_FRAGMENTS
        key = session_key(session_of(self.port))
        self._pop.maps(ENTRY).tamper(4, lambda table: table.remove(key))
        for piece in pieces:
            self._socket.send(bytes(Ether(src=self._lower.src, dst=self._lower.dst) / piece))
        ended = self.tries * LATER_FRAGMENTS
        wait_for(lambda: self._ended() == ended, "later fragments")

    def _ended(self) -> int:
        return self._pop.count_all("delivered_fragment", "fragment_refused")


def test_fragments_of_a_live_connection_are_never_answered_by_another_host(pop: RunningPop) -> None:
    box = pop.box
    hide_raw_ports(box)
    box.set_next_hops([OWNER])
    with nothing_misdelivered(box), FragmentingClient(pop, RAW_PORT) as client:
        client.connect()
        pop.wait_owner(session_of(RAW_PORT), OWNER)
        box.set_next_hops([ENTRY])
        assert [client.ask() for _ in range(REQUESTS)] == [OWNER] * REQUESTS
    assert client.tries > REQUESTS, "each was relayed to the owner by chance"
    assert pop.count(ENTRY, "miss_relayed") > 0
    assert pop.count(OWNER, "delivered_fragment") == REQUESTS * LATER_FRAGMENTS
    assert pop.count_all("fragment_unknown", "fragment_over_budget") == 0
