# SPDX-License-Identifier: BSD-2-Clause
"""Tests the outer UDP checksum, with the kernel's validation in the role of the owner's NIC.

The host's tunnel packets arrive at an ordinary UDP socket. A NIC reports a good checksum for just
those that the kernel delivers there, and the owner's stack then skips its own check.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import pytest
from scapy.packet import Raw

from tests.golden.formats import encapsulated
from tests.golden.formats_world import flavoured_world
from tests.golden.packets import ethernet, ip, patched, tcp, udp
from tests.golden.tunnel import tunnelled
from tests.golden.world import PEER, ROUTES, TUNNEL_PORT, State, mac
from tests.kernel.cases import GUE_IPV6, only
from tests.kernel.dataplane_fixture import HostUnderTest, Pair, host_under_test, own_namespaces
from tests.kernel.golden_link import Link, linked, receive_later, send, verdict_counts
from tests.kernel.namespaces import connect
from tests.kernel.plain_sockets import opened, raw
from tests.model.data_path import World
from tests.model.formats import FLAVOURS, GUE_IPV4
from tests.unit.forward.tunnel_formats import name_of

SUMMED = [flavour for flavour in FLAVOURS if flavour.is_summed]
PAYLOAD = Raw(b"an odd number of bytes.")


@dataclass(frozen=True)
class Validator:
    """A kernel that has the owner's addresses, and a UDP socket on its tunnel port."""

    sender: socket.socket
    receiver: socket.socket
    intact: bytes

    def accepts(self, frame: bytes) -> bool:
        """Returns whether the frame's UDP checksum is good. An intact frame ends the wait."""
        self.sender.send(frame)
        self.sender.send(self.intact)
        delivered = 0
        while not self.intact.endswith(self.receiver.recv(2048)):
            delivered += 1
        return delivered == 1


@pytest.fixture(scope="module", params=only([GUE_IPV4, GUE_IPV6], SUMMED), ids=name_of)
def world(request: pytest.FixtureRequest) -> World:
    return flavoured_world(request.param)


@pytest.fixture(scope="module")
def program(pair: Pair, world: World) -> Iterator[HostUnderTest]:
    """Yields a host whose XDP program sends all packets itself."""
    with host_under_test(pair[0], world) as made:
        yield made


@pytest.fixture(scope="module")
def link(world: World) -> Iterator[Link]:
    """Yields a link to a host with an AF_XDP loop."""
    with linked(world=world) as made:
        yield made


@pytest.fixture(scope="module")
def validator(world: World) -> Iterator[Validator]:
    address, version = world.routes[PEER].destination, world.flavour.version
    last = bytes(ethernet() / ip(4) / tcp(State.OTHER, "R"))
    intact = encapsulated(world.flavour, last, ROUTES[PEER])
    with own_namespaces() as make:
        near, owner = make("n"), make("o")
        connect(near, "n0", owner, "o0")
        near.ip("link set n0 mtu 1700")
        owner.ip(f"link set o0 address {mac(PEER).hex(':')} mtu 1700")
        owner.ip(f"addr add {address}/24 dev o0" + (" nodad" if version == 6 else ""))
        with (
            closing(near.run(raw, "n0")) as sender,
            closing(owner.run(opened, version, str(address), TUNNEL_PORT)) as receiver,
        ):
            yield Validator(sender, receiver, intact)


def damaged(frame: bytes, at: int) -> bytes:
    """Returns the frame with one bit flipped."""
    changed = bytearray(frame)
    changed[at] ^= 0x10
    return bytes(changed)


def through_the_loop(link: Link, frame: bytes, verdict: str, count: int = 1) -> list[bytes]:
    """Returns the frames that the AF_XDP loop sends for this frame."""
    risen = send(link, frame)
    assert (verdict_counts(risen), risen["handed_over"]) == ({verdict: 1}, 1)
    return [receive_later(link) for _ in range(count)]


@pytest.mark.slow
@pytest.mark.linux61
@pytest.mark.parametrize("transport", [tcp, udp])
def test_checksum_is_good_only_for_an_intact_packet(
    program: HostUnderTest, link: Link, validator: Validator, family: int, transport: Any
) -> None:
    intact = bytes(ethernet() / ip(family) / transport(State.OTHER) / PAYLOAD)
    for frame in (intact, damaged(intact, -1), damaged(intact, -len(PAYLOAD))):
        sent = [program.run(frame).frame, *through_the_loop(link, frame, "stray_forwarded")]
        assert [validator.accepts(frame) for frame in sent] == [frame == intact] * 2


@pytest.mark.parametrize("size", [1600, 1601])
def test_first_fragment_has_a_good_checksum_only_if_the_whole_packet_is_intact(
    link: Link, validator: Validator, family: int, size: int
) -> None:
    payload = Raw(bytes(at % 251 for at in range(size)))
    intact = bytes(ethernet() / ip(family) / udp(State.OTHER) / payload)
    for frame in (intact, damaged(intact, 100), damaged(intact, -1)):
        sent = through_the_loop(link, frame, "fragmented", 2)
        assert [validator.accepts(frame) for frame in sent] == [frame == intact, True]


@pytest.mark.parametrize("size", [1600, 1601])
def test_pieces_have_good_checksums_only_if_the_whole_segment_is_intact(
    link: Link, validator: Validator, family: int, size: int
) -> None:
    payload = Raw(bytes(at % 251 for at in range(size)))
    intact = bytes(ethernet() / ip(family) / tcp(State.OTHER) / payload)
    for frame in (intact, *(damaged(intact, at) for at in (-size - 5, -size, -1))):
        sent = through_the_loop(link, frame, "fragmented", 2)
        assert [validator.accepts(piece) for piece in sent] == [frame == intact] * 2


@pytest.mark.parametrize("check", [b"\0\0", b"\x12\x34"], ids=["none", "wrong"])
def test_owner_leaves_the_checksums_to_its_stack(host: HostUnderTest, check: bytes) -> None:
    """Earlier releases send no checksum over IPv4."""
    inner = ip(4) / udp(State.OWN) / PAYLOAD
    verdict = host.run(patched(tunnelled(inner), 14 + 20 + 6, check))
    assert (verdict.ending, verdict.frame[14:]) == ("delivered_udp", bytes(inner))
