# SPDX-License-Identifier: BSD-2-Clause
"""Tests that behind a bad network (netem), each stray that arrives is forwarded once, unchanged."""

from __future__ import annotations

import socket
import struct
import time
from collections import Counter
from contextlib import closing

from pyxdp_gossip.forward.stats import VERDICTS
from tests.golden.world import OWN_MAC
from tests.kernel.dataplane_fixture import DEVICE, LINK_MTU, OUTSIDE, host_under_test
from tests.kernel.wire import WAIT_S
from tests.model.parser import parse
from tests.vm.guest.far_devices import packet_socket
from tests.vm.guest.host_link import Ends, driver_drops, stray_datagram

STRAYS = 1000
BAD = "delay 2ms 1ms loss 10% duplicate 10% reorder 50%"
QUIET_S = 1.0
OUTER_BYTES = 44  # The outer IPv4, UDP and GUE headers, without Ethernet.
SEQUENCE = 20 + 8  # The offset of the UDP payload in the IPv4 packet.
PROTOCOL = 14 + 9  # The offset of the IPv4 protocol field in the frame.
SO_RCVBUFFORCE = 33  # From asm-generic/socket.h; the socket module lacks it.
RECEIVE_BUFFER_BYTES = 1 << 24


def test_strays_through_a_bad_network_are_forwarded_as_they_arrive(host_link: Ends) -> None:
    inside, outside = host_link
    frame = stray_datagram().frame
    at = parse(frame).l3
    assert parse(frame).family == 4
    inside.ip(f"link set {DEVICE} mtu {LINK_MTU}")
    outside.exec(f"sysctl -qw net.ipv6.conf.{OUTSIDE}.disable_ipv6=1")
    outside.exec(f"tc qdisc add dev {OUTSIDE} root netem {BAD}")
    try:
        with (
            host_under_test(inside, plane="xsk", mode="zero-copy") as host,
            closing(packet_socket(outside, OUTSIDE)) as link,
        ):
            inside.run(host.plane.attach_packets)
            host.set_agent(True)
            link.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES)
            before = host.plane.reports.statistics()
            dropped = driver_drops(inside)
            sent = [numbered(frame, at, number) for number in range(STRAYS)]
            for outgoing in sent:
                link.send(outgoing)
            came = forwarded(link)
            risen = host.plane.reports.statistics().since(before)
            dropped = driver_drops(inside) - dropped
    finally:
        outside.exec(f"tc qdisc del dev {OUTSIDE} root")
    counted = {name: count for name, count in risen.items() if count}
    assert {name for name in counted if name in VERDICTS} == {"stray_forwarded"}, counted
    assert counted["handed_over"] + counted.get("loop_behind", 0) == counted["stray_forwarded"]
    assert counted["stray_forwarded"] == len(came) + dropped, counted
    assert dropped <= counted.get("loop_behind", 0), "what the loop sends is not dropped"
    inner = [frame[14 + OUTER_BYTES :] for frame in came]
    known = {outgoing[at:] for outgoing in sent}
    assert set(inner) <= known
    numbers = [int.from_bytes(packet[SEQUENCE : SEQUENCE + 4]) for packet in inner]
    assert len(set(numbers)) < STRAYS, "none was lost"
    assert max(Counter(numbers).values()) == 2, "none came twice"
    assert numbers != sorted(numbers), "all came in order"


def numbered(frame: bytes, at: int, number: int) -> bytes:
    """Returns the frame with this number in its payload. The UDP checksum is not verified."""
    place = at + SEQUENCE
    return frame[:place] + struct.pack("!I", number) + frame[place + 4 :]


def forwarded(link: socket.socket) -> list[bytes]:
    """Returns the frames that the host sends, until none has arrived for QUIET_S."""
    came = []
    limit = time.monotonic() + WAIT_S
    link.settimeout(QUIET_S)
    while time.monotonic() < limit:
        try:
            frame = link.recv(1 << 16)
        except TimeoutError:
            break
        if frame[6:12] == OWN_MAC and frame[PROTOCOL] == socket.IPPROTO_UDP:
            came.append(frame)
    return came
