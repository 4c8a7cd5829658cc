# SPDX-License-Identifier: BSD-2-Clause
"""Models the ICMP error for a packet that exceeds the path MTU (RFC 1191, RFC 4443).

Like data_path.py, it is written from the documentation and prefers clarity to speed.
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING, Final

from tests.model.formats import checksum

if TYPE_CHECKING:
    from tests.model.parser import Packet

QUOTE: Final = 128  # The number of packet bytes that an ICMP error quotes.
QUOTE6: Final = 1280 - 40 - 8  # The most packet bytes that an ICMPv6 error quotes.
PORTS: Final = 8  # The quote must include this many bytes of the TCP or UDP header.
IPV4_ERROR_BYTES: Final = 20 + 8 + QUOTE
L2_MAX: Final = 14 + 2 * 4
IPV4_MTU_MIN, IPV6_MTU_MIN = 68, 1280
DONT_FRAGMENT: Final = 0x4000


def too_big_error(frame: bytes, packet: Packet, mtu: int) -> bytes | None:
    """Returns the ICMP error for an oversized packet, or None if no error may be sent.

    Args:
        mtu: The size of the largest packet that would have fit, in bytes.
    """
    # A packet with `l3` beyond L2_MAX is the inner packet of a tunnel. A frame whose first byte is
    # odd has a multicast or broadcast destination. Neither may cause an error.
    if not packet.allows_icmp_error or packet.l3 > L2_MAX or frame[0] & 1:
        return None
    if packet.l4 - packet.l3 + PORTS > QUOTE or not _is_one_host(packet):
        return None
    quote = frame[packet.l3 : packet.l3 + (QUOTE if packet.family == 4 else QUOTE6)]
    ethernet = frame[6:12] + frame[0:6] + frame[12 : packet.l3]
    if packet.family == 6:
        mtu = max(mtu, IPV6_MTU_MIN)
        return ethernet + _error6(packet, quote, mtu) if packet.length > mtu else None
    if packet.length < IPV4_ERROR_BYTES or mtu < IPV4_MTU_MIN:
        return None
    return ethernet + _error4(packet, quote, mtu)


def _is_one_host(packet: Packet) -> bool:
    """Returns whether the packet's source can be the unicast address of a host."""
    if packet.family == 4:
        source = IPv4Address(packet.source[12:])
        return source.packed[0] not in (0, 127) and source < IPv4Address("224.0.0.0")
    source6 = IPv6Address(packet.source)
    return not source6.is_multicast and int(source6) >= 1 << 32


def _error4(packet: Packet, quote: bytes, mtu: int) -> bytes:
    icmp = with_checksum(struct.pack("!BBHHH", 3, 4, 0, 0, mtu) + quote, 2, b"")
    header = struct.pack("!BBHHHBBH", 0x45, 0xC0, 20 + len(icmp), 0, DONT_FRAGMENT, 64, 1, 0)
    addresses = packet.destination[12:] + packet.source[12:]
    return with_checksum(header + addresses, 10, b"") + icmp


def _error6(packet: Packet, quote: bytes, mtu: int) -> bytes:
    addresses = packet.destination + packet.source
    icmp = struct.pack("!BBHI", 2, 0, 0, mtu) + quote
    pseudo = addresses + struct.pack("!II", len(icmp), 58)
    header = struct.pack("!IHBB", 6 << 28, len(icmp), 58, 64)
    return header + addresses + with_checksum(icmp, 2, pseudo)


def with_checksum(data: bytes, at: int, pseudo: bytes) -> bytes:
    """Fills in the zeroed checksum at offset `at`, over the pseudo-header and data (RFC 1071)."""
    return data[:at] + checksum(pseudo + data).to_bytes(2) + data[at + 2 :]
