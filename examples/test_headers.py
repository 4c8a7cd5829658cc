# SPDX-License-Identifier: BSD-2-Clause
"""Property tests of the outer headers, which need no privileges: `pytest test_headers.py`."""

import struct
from ipaddress import IPv4Address
from socket import IPPROTO_UDP

from hypothesis import given
from hypothesis import strategies as st

import pyxdp_gossip as xg

TO_HOST = xg.HeaderTemplate.build(
    source="10.8.0.13", destination="10.8.0.17",
    source_mac="02:00:00:00:00:03", destination_mac="02:00:00:00:00:07",
    tunnel_port=6080, cookie=bytes(8), mtu=1544,
)  # fmt: skip
ETHERNET = bytes(12) + b"\x08\x00"
VIP = IPv4Address("198.51.100.1")


def udp(client: IPv4Address, port: int, payload: bytes) -> bytes:
    """Builds an IPv4 UDP packet to a service, without checksums."""
    datagram = struct.pack("!4H", port, 443, 8 + len(payload), 0) + payload
    version_and_length, ttl = 0x45, 64
    head = struct.pack("!BxH4xBB2x", version_and_length, 20 + len(datagram), ttl, IPPROTO_UDP)
    return head + client.packed + VIP.packed + datagram


PACKETS = st.builds(udp, st.ip_addresses(v=4), st.integers(1, 65535), st.binary(max_size=1500 - 28))


@given(PACKETS)
def test_inner_packet_is_unchanged(packet: bytes) -> None:
    outer = TO_HOST.apply(ETHERNET + packet)
    assert outer.endswith(packet)
    assert len(outer) == len(ETHERNET + packet) + 44  # GUE over IPv4 adds this many bytes.
    assert TO_HOST.strip(outer) == packet


@given(PACKETS)
def test_outer_length_and_checksum_are_correct(packet: bytes) -> None:
    outer, at = TO_HOST.apply(ETHERNET + packet), TO_HOST.offsets
    assert int.from_bytes(outer[at.total_length : at.total_length + 2]) == len(outer) - 14
    words = [int.from_bytes(outer[place : place + 2]) for place in range(14, 34, 2)]
    assert sum(words) % 0xFFFF == 0  # RFC 1071: the one's-complement sum is all ones


@given(st.ip_addresses(v=4), st.integers(1, 65535), st.binary(max_size=99), st.binary(max_size=99))
def test_all_packets_of_a_session_take_one_path(
    client: IPv4Address, port: int, payload: bytes, other: bytes
) -> None:
    """Routers between the hosts choose the path by the outer source port."""
    ports = slice(TO_HOST.offsets.source_port, TO_HOST.offsets.udp_length)
    first, second = (TO_HOST.apply(ETHERNET + udp(client, port, data)) for data in (payload, other))
    assert first[ports] == second[ports]
