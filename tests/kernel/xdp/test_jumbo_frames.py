# SPDX-License-Identifier: BSD-2-Clause
"""Tests parsing, forwarding and decapsulating multi-buffer frames on a link with MTU 9000."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether
from scapy.packet import Raw

from tests.golden.cutting import DATA, pieces_of
from tests.golden.packets import encapsulated, ethernet, ip, signed, tcp, udp
from tests.golden.tunnel import tunnelled
from tests.golden.world import CLIENTS, PORT, ROUTES, SMALL_MTU_PEER, VIPS, State
from tests.kernel.cases import full
from tests.kernel.jumbo_link import MTU, ROUTE, WAIT_TIMEOUT_S, WITH_LOOP, JumboLink, jumbo_link
from tests.kernel.live_connection import FAMILIES
from tests.kernel.long_strays import SIZES, long_stray
from tests.model.formats import checksum
from tests.waiting import wait_for
from tools.needs import require_linux

ICMP = {4: 1, 6: 58}
BUFFER_BYTES = 3520  # A page of a veth holds this much, beside the headroom and skb_shared_info.


@pytest.fixture(scope="module", params=["native", full("skb"), WITH_LOOP, full("skb, with a loop")])
def link(request: pytest.FixtureRequest) -> Iterator[JumboLink]:
    with jumbo_link(request.param) as made:
        yield made


@pytest.fixture(autouse=True)
def _no_retransmission(link: JumboLink) -> None:
    link.host.forget_segments()


def require_loop_support(link: JumboLink, frame: bytes) -> None:
    """Ends a test if the kernel cannot pass the frame to the link's loop, so that XDP sent it."""
    if link.has_loop and len(frame) > BUFFER_BYTES:
        require_linux("6.6")


@pytest.mark.parametrize("size", SIZES)
def test_jumbo_stray_is_forwarded_to_its_owner(link: JumboLink, family: int, size: int) -> None:
    before = link.host.plane.reports.statistics()
    frame = long_stray(family, size)
    link.far.send(frame)
    assert link.receive_tunnelled() == encapsulated(frame, ROUTE)
    wait_for(lambda: link.count("stray_forwarded") > before.stray_forwarded, "it to be counted")
    require_loop_support(link, frame)
    after = link.host.plane.reports.statistics().since(before)
    risen = {name: count for name, count in after.items() if count}
    assert risen == {"stray_forwarded": 1} | ({"handed_over": 1} if link.has_loop else {})


@pytest.mark.parametrize("size", SIZES)
def test_tunnelled_jumbo_packet_is_decapsulated(link: JumboLink, family: int, size: int) -> None:
    def server() -> socket.socket:
        made = socket.socket(FAMILIES[family], socket.SOCK_DGRAM)
        made.bind((str(VIPS[family]), PORT))
        made.settimeout(WAIT_TIMEOUT_S)
        return made

    payload = bytes(number % 251 for number in range(size))
    inner = ip(family) / UDP(sport=State.OWN.client_port, dport=PORT) / Raw(payload)
    with link.namespace.run(server) as waiting:
        link.far.send(tunnelled(inner))
        assert waiting.recv(2 * MTU) == payload


def test_truncated_jumbo_frame_is_passed_unparsed(link: JumboLink, family: int) -> None:
    before = link.count("passed_unparsed")
    frame = bytes(ethernet() / ip(family) / udp(State.OTHER) / Raw(bytes(8000)))
    link.far.send(frame[:-1])
    link.far.send(frame)
    # Only the second frame is forwarded.
    assert link.receive_tunnelled() == encapsulated(frame, ROUTE)
    wait_for(lambda: link.count("passed_unparsed") > before, "it to be counted")


@pytest.mark.parametrize("size", [2000, 8000])  # The sizes need one buffer and several buffers.
def test_jumbo_frame_that_is_too_big_causes_an_icmp_error(
    link: JumboLink, family: int, size: int
) -> None:
    """A multi-buffer frame is never shrunk, so padding follows the ICMP error."""
    before = link.count("too_big_answered")
    packet = ip(family, **({"flags": "DF"} if family == 4 else {}))
    frame = bytes(ethernet() / packet / signed(State.SMALL_PATH) / Raw(bytes(size)))
    link.far.send(frame)
    answer = link.receive(ICMP[family])
    wait_for(lambda: link.count("too_big_answered") == before + 1, "it to be counted")
    require_loop_support(link, frame)
    if link.has_loop or size == 2000:
        assert len(answer) <= 14 + 1280
    else:
        assert len(answer) == len(frame)
    icmp_error = Ether(answer)
    assert (
        icmp_error[IP].dst == str(CLIENTS[4])
        if family == 4
        else icmp_error[IPv6].dst == str(CLIENTS[6])
    )
    assert checksum_is_right(answer, family)


@pytest.mark.parametrize(("size", "count"), [(2000, 2), (3450, 3), (3700, 3), (3850, 3), (8001, 6)])
def test_jumbo_segment_that_is_too_big_is_cut(
    link: JumboLink, family: int, size: int, count: int
) -> None:
    """The tc program cuts a multi-buffer frame, also if the host has a loop."""
    before, headers = link.count("fragmented"), ip(family) / tcp(State.SMALL_PATH, "PA")
    link.far.send(bytes(ethernet() / headers / Raw(DATA[:size])))
    for piece in pieces_of(headers, DATA[:size], count):
        assert link.receive_tunnelled() == encapsulated(piece, ROUTES[SMALL_MTU_PEER])
    wait_for(lambda: link.count("fragmented") == before + 1, "it to be counted")


def checksum_is_right(frame: bytes, family: int) -> bool:
    """Returns whether the ICMP checksum is correct, ignoring any padding after the message."""
    if family == 4:
        body, pseudo = frame[34 : 14 + int.from_bytes(frame[16:18])], b""
    else:
        body = frame[54 : 54 + int.from_bytes(frame[18:20])]
        pseudo = frame[22:54] + len(body).to_bytes(4) + (58).to_bytes(4)
    return checksum(pseudo + body) == 0
