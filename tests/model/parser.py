# SPDX-License-Identifier: BSD-2-Clause
"""Parses a frame into its addresses, ports and flags, as a reference for the C parser.

Like data_path.py, it is written from the documentation (RFC 791, RFC 8200) and prefers clarity to
speed. Many tests also use it to read the frames that they capture.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final

FIN, SYN, RST, ACK = 0x01, 0x02, 0x04, 0x10
TCP, UDP = 6, 17
EXTENSIONS: Final = {0: "hop-by-hop", 43: "routing", 44: "fragment", 60: "destination"}
EXTENSIONS_MAX = 4
EXTENSION_BYTES_MAX = 256
VLAN_TYPES = (0x8100, 0x88A8)
VLAN_TAGS_MAX = 2


class NotReadableError(Exception):
    """The frame cannot be parsed. The exception's argument is the frame's verdict."""


class NoTransportError(NotReadableError):
    """The frame has an IP header but is neither TCP nor UDP, so `packet` has no ports."""

    def __init__(self, packet: Packet) -> None:
        super().__init__("passed_unparsed")
        self.packet = packet


@dataclass(frozen=True, slots=True)
class Packet:
    """A parsed IP packet with its ports. Addresses have 16 bytes, and IPv4 is v4-mapped."""

    family: int
    protocol: int
    source: bytes
    destination: bytes
    source_port: int
    destination_port: int
    flags: int
    tos: int
    l3: int  # The offset of the IP header in the frame.
    l4: int
    length: int  # The length of the IP packet, according to its header.
    # Whether this packet may cause an ICMP too-big error. ICMP errors and later fragments may not.
    allows_icmp_error: bool = True

    @property
    def is_syn(self) -> bool:
        return self.protocol == TCP and self.flags & (SYN | ACK | RST) == SYN

    @property
    def has_no_flags(self) -> bool:
        return self.protocol == TCP and not self.flags & (SYN | ACK | RST)


def _read_bytes(data: bytes, offset: int, count: int) -> bytes:
    if offset + count > len(data):
        raise NotReadableError("passed_unparsed")
    return data[offset : offset + count]


def parse(frame: bytes) -> Packet:
    """Parses a frame, or raises NotReadableError with the frame's verdict."""
    offset = 12
    ethertype = int.from_bytes(_read_bytes(frame, offset, 2))
    for _ in range(VLAN_TAGS_MAX):
        if ethertype in VLAN_TYPES:
            offset += 4
            ethertype = int.from_bytes(_read_bytes(frame, offset, 2))
    if ethertype == 0x0800:
        return parse_ipv4(frame, offset + 2)
    if ethertype == 0x86DD:
        return parse_ipv6(frame, offset + 2)
    raise NotReadableError("passed_not_ip")


def parse_ipv4(data: bytes, start: int) -> Packet:
    """Parses the IPv4 packet at offset `start`."""
    header = _read_bytes(data, start, 20)
    version, words = header[0] >> 4, header[0] & 15
    length = int.from_bytes(header[2:4])
    if version != 4 or words < 5 or length < 4 * words:
        raise NotReadableError("passed_unparsed")
    _read_bytes(data, start, length)
    if int.from_bytes(header[6:8]) & 0x1FFF:
        raise NotReadableError("passed_fragment")
    mapped = bytes(10) + b"\xff\xff"
    addresses = mapped + header[12:16], mapped + header[16:20]
    return _transport(data, 4, header[9], addresses, header[1], (start, start + 4 * words, length))


def parse_ipv6(data: bytes, start: int) -> Packet:
    """Parses the IPv6 packet at offset `start`, and skips its extension headers."""
    header = _read_bytes(data, start, 40)
    length = 40 + int.from_bytes(header[4:6])
    if header[0] >> 4 != 6 or length > 65535:
        raise NotReadableError("passed_unparsed")
    _read_bytes(data, start, length)
    protocol, at = header[6], start + 40
    for _ in range(EXTENSIONS_MAX):
        if protocol not in EXTENSIONS:
            break
        extension = _read_bytes(data, at, 8)
        size = 8
        if EXTENSIONS[protocol] != "fragment":
            size = 8 * (extension[1] + 1)
        elif int.from_bytes(extension[2:4]) >> 3:
            raise NotReadableError("passed_fragment")
        if size > EXTENSION_BYTES_MAX:
            raise NotReadableError("passed_unparsed")
        protocol, at = extension[0], at + size
    traffic_class = int.from_bytes(header[:2]) >> 4 & 0xFF
    addresses = header[8:24], header[24:40]
    return _transport(data, 6, protocol, addresses, traffic_class, (start, at, length))


def _transport(
    data: bytes,
    family: int,
    protocol: int,
    addresses: tuple[bytes, bytes],
    tos: int,
    layout: tuple[int, int, int],
) -> Packet:
    """Parses ports and flags. The whole transport header must lie inside the IP packet."""
    start, at, length = layout
    if protocol not in (TCP, UDP):
        raise NoTransportError(
            Packet(family, protocol, *addresses, 0, 0, 0, tos, start, at, length)
        )
    header = _read_bytes(data[: start + length], at, 20 if protocol == TCP else 8)
    source_port, destination_port = struct.unpack_from("!HH", header)
    flags = header[13] if protocol == TCP else 0
    return Packet(
        family, protocol, *addresses, source_port, destination_port, flags, tos, start, at, length
    )
