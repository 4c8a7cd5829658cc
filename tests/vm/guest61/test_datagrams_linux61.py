# SPDX-License-Identifier: BSD-2-Clause
"""Tests the datagrams that XDP leaves to its tc filter on Linux 6.1, which has no tcx.

A veth passes a client's UDP_SEGMENT packet on whole, in the form that GRO gives merged datagrams.
"""

from __future__ import annotations

import random
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import pytest

from tests.golden.world import CLIENTS, OWN_MAC, PORT, SMALL_MTU, VIPS, State
from tests.kernel.dataplane_fixture import (
    DEVICE,
    OUTSIDE,
    HostUnderTest,
    host_under_test,
    make_pair,
    own_namespaces,
)
from tests.kernel.namespaces import Namespace, connect
from tests.model.formats import GUE_IPV4, checksum
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.core

FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
SO_RCVBUFFORCE: Final = 33
UDP_SEGMENT: Final = 103
ETH_P_IP: Final = 0x0800
FULL_SIZE: Final = 1452
DATA: Final = random.Random(61).randbytes(60_001)

Ends = tuple[HostUnderTest, Namespace]


@pytest.fixture(scope="module")
def ends() -> Iterator[Ends]:
    with own_namespaces() as make:
        inside, outside = make_pair(make, connect)
        with host_under_test(inside, mode="skb", plane="xdp") as host:
            inside.run(host.plane.attach_packets)
            yield host, outside


@contextmanager
def client_and_capture(outside: Namespace, family: int) -> Iterator[tuple[socket.socket, ...]]:
    """Yields a client whose owner is behind a path of 1500 bytes, and a capture of the tunnel."""
    outside.ip(f"neigh replace {VIPS[family]} lladdr {OWN_MAC.hex(':')} dev {OUTSIDE}")
    with (
        outside.run(socket.socket, FAMILIES[family], socket.SOCK_DGRAM) as client,
        outside.run(socket.socket, socket.AF_PACKET, socket.SOCK_DGRAM) as capture,
    ):
        outside.run(capture.bind, (OUTSIDE, ETH_P_IP))
        # Each frame is charged with the buffer of the whole merged packet.
        capture.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 32 << 20)
        capture.settimeout(WAIT_TIMEOUT_S)
        client.bind((str(CLIENTS[family]), State.SMALL_PATH.client_port))
        client.connect((str(VIPS[family]), PORT))
        yield client, capture


def next_payload(capture: socket.socket, family: int) -> bytes:
    """Reassembles the next datagram in the tunnel, checks its checksum, and returns its payload."""
    udp = b""
    while len(udp) < max(8, int.from_bytes(udp[4:6])):
        outer = capture.recv(1 << 16)
        if outer[9] == socket.IPPROTO_IGMP:  # The host repeats its report for the flood group.
            continue
        assert len(outer) <= SMALL_MTU
        inner = outer[GUE_IPV4.overhead :]
        udp += inner[20 if family == 4 else 40 if inner[6] == socket.IPPROTO_UDP else 48 :]
    addresses = CLIENTS[family].packed + VIPS[family].packed
    pseudo_header = addresses + struct.pack("!HH", socket.IPPROTO_UDP, len(udp))
    assert checksum(pseudo_header + udp + bytes(len(udp) % 2)) in (0, 0xFFFF)
    return udp[8:]


@pytest.mark.parametrize("size", [1200, FULL_SIZE])
@pytest.mark.parametrize("family", [4, 6])
def test_merged_datagrams_reach_the_tunnel_one_by_one(ends: Ends, family: int, size: int) -> None:
    host, outside = ends
    outside.exec(f"ethtool -K {OUTSIDE} tx on tx-udp-segmentation on")
    before = host.plane.reports.statistics()
    with client_and_capture(outside, family) as (client, capture):
        client.setsockopt(socket.IPPROTO_UDP, UDP_SEGMENT, size)
        client.send(DATA)
        for at in range(0, len(DATA), size):
            assert next_payload(capture, family) == DATA[at : at + size]
    assert host.plane.reports.statistics().since(before).segmented == 1


def test_full_size_datagram_gets_an_icmp_error_behind_an_earlier_filter(ends: Ends) -> None:
    host, outside = ends
    outside.exec(f"ethtool -K {OUTSIDE} tx off")
    with client_and_capture(outside, 4) as (client, capture):
        client.send(DATA[:FULL_SIZE])
        assert next_payload(capture, 4) == DATA[:FULL_SIZE]
        host.namespace.exec(f"tc filter add dev {DEVICE} ingress prio 1 matchall classid 1:1")

        def is_refused() -> bool:
            with suppress(OSError):
                client.send(DATA[:FULL_SIZE])
                return False
            return True

        wait_for(is_refused, "the ICMP error")
        assert host.plane.reports.statistics().filter_missed
