# SPDX-License-Identifier: BSD-2-Clause
"""Tests the gossip datagrams on a real link, with tshark as an independent oracle."""

from __future__ import annotations

import select
import socket
from collections.abc import Callable, Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from pyxdp_gossip.agent.network.gossip_socket import GossipSocket
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.codec import PAYLOAD_MAX, encode_message
from pyxdp_gossip.gossip.wire.header import DATAGRAM_MAX, DatagramType
from pyxdp_gossip.gossip.wire.messages import Batch, Leaving
from tests.kernel.cases import full
from tests.kernel.dissection import FRAME_MAX, GOOD, dissect, write_capture
from tests.waiting import WAIT_TIMEOUT_MS

PORT = 7946
KEYS = (Key(1, bytes(range(32))),)
ALL_PROTOCOLS = socket.htons(3)  # ETH_P_ALL


class Family(NamedTuple):
    """The addresses for one IP version, and the group's MAC address that tshark must see."""

    left: str
    right: str
    group: str
    prefix: str
    group_mac: str


FAMILIES = {
    4: Family("10.72.0.1", "10.72.0.2", "239.192.7.1", "/24", "01:00:5e:40:07:01"),
    6: Family("fd72::1", "fd72::2", "ff15::7946", "/64", "33:33:00:00:79:46"),
}


def tap(device: str) -> socket.socket:
    """Returns a packet socket that captures every frame on the device unchanged."""
    opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, ALL_PROTOCOLS)
    opened.bind((device, 3))
    return opened


class Link:
    """Two hosts with gossip sockets, and a tap on the right host's device."""

    def __init__(self, left: Any, right: Any, family: Family) -> None:
        self.family = family
        group = ip_address(family.group)
        self.one = left.run(GossipSocket, "l0", ip_address(family.left), group, PORT)
        self.two = right.run(GossipSocket, "r0", ip_address(family.right), group, PORT)
        self._tap = right.run(tap, "r0")

    def frames_with(self, datagrams: list[bytes]) -> list[bytes]:
        """Returns the frames that carry these datagrams, in order, without neighbour discovery."""
        frames: list[bytes] = []
        poll = select.poll()
        poll.register(self._tap.fileno(), select.POLLIN)
        while len(frames) < len(datagrams):
            assert poll.poll(WAIT_TIMEOUT_MS), f"{len(frames)} of {len(datagrams)} frames came"
            frame = self._tap.recv(FRAME_MAX)
            if frame.endswith(datagrams[len(frames)]):
                frames.append(frame)
        return frames

    def close(self) -> None:
        for opened in (self.one, self.two, self._tap):
            opened.close()


@pytest.fixture
def make_link(
    netns: Callable[[str], Any], veth: Callable[..., None]
) -> Iterator[Callable[[Family], Link]]:
    """Yields a function that makes a link without offloads, so that checksums are complete."""
    made: list[Link] = []

    def make(family: Family) -> Link:
        left, right = netns("l"), netns("r")
        veth(left, "l0", right, "r0")
        for namespace, device in ((left, "l0"), (right, "r0")):
            namespace.exec(f"ethtool -K {device} tx off tso off gso off gro off")
        # Even with duplicate address detection off, an IPv6 address is tentative until a kernel
        # worker has run.
        at_once = " nodad" if ":" in family.left else ""
        left.ip(f"addr add {family.left}{family.prefix} dev l0{at_once}")
        right.ip(f"addr add {family.right}{family.prefix} dev r0{at_once}")
        made.append(Link(left, right, family))
        return made[-1]

    yield make
    for link in made:
        link.close()


def encrypted_datagrams() -> list[bytes]:
    """Returns three encrypted datagrams: the shortest, an ordinary one, and the longest."""
    envelope = Envelope(1, 1000, 7, keys=KEYS)
    payloads = [b"", encode_message(Batch(1, 2)) + encode_message(Leaving()), bytes(PAYLOAD_MAX)]
    return [envelope.seal(DatagramType.LOG, payload) for payload in payloads]


@pytest.mark.parametrize(
    ("version", "to"), [(4, "group"), full(4, "host"), full(6, "group"), (6, "host")]
)
def test_tshark_reads_each_datagram_as_one_unfragmented_packet(
    make_link: Callable[[Family], Link], tmp_path: Path, version: int, to: str
) -> None:
    family = FAMILIES[version]
    link = make_link(family)
    datagrams = encrypted_datagrams()
    assert len(datagrams[-1]) == DATAGRAM_MAX
    for data in datagrams:
        link.one.send(None if to == "group" else (family.right, PORT), data)
    capture = tmp_path / "gossip.pcap"
    write_capture(capture, link.frames_with(datagrams))
    outer, limit = ("ip", "ip.ttl") if version == 4 else ("ipv6", "ipv6.hlim")
    source, target = f"{outer}.src", f"{outer}.dst"
    names = ("udp.payload", "udp.length", "udp.srcport", "udp.dstport", "udp.checksum.status")
    rows = dissect(capture, source, target, "eth.dst", limit, "frame.protocols", *names)
    assert [bytes.fromhex(row["udp.payload"].replace(":", "")) for row in rows] == datagrams
    opened = [Envelope(2, 1, 1, keys=KEYS).open(bytes.fromhex(row["udp.payload"])) for row in rows]
    assert [header.counter for header, _ in opened] == [0, 1, 2]
    for row, data in zip(rows, datagrams, strict=True):
        assert (row[source], row[target]) == (family.left, family[2 if to == "group" else 1])
        assert (row["udp.srcport"], row["udp.dstport"]) == (str(PORT), str(PORT))
        assert row["udp.length"] == str(8 + len(data))
        assert row["udp.checksum.status"] == GOOD
        assert row["frame.protocols"] == f"eth:ethertype:{outer}:udp:data", "in no fragments"
        if to == "group":
            assert (row["eth.dst"], row[limit]) == (family.group_mac, "1"), "it stays on the link"
