# SPDX-License-Identifier: BSD-2-Clause
"""Models how a TCP segment that exceeds the path MTU is cut into shorter segments.

Like data_path.py, it is written from the documentation ("Cut segments" in tunnel-format.md) and
prefers clarity to speed.
"""

from __future__ import annotations

import struct
from dataclasses import replace
from typing import Final

from tests.model.formats import checksum
from tests.model.fragmenting import END, FRAGMENT, NOP, PIECES_MAX
from tests.model.parser import FIN, RST, SYN, TCP, Packet

HEADERS_MAX: Final = 128
PSH, URG = 0x08, 0x20
SIGNATURES: Final = (19, 29)  # The option kinds of TCP-MD5 (RFC 2385) and TCP-AO (RFC 5925).


def _is_fragment(header: bytes) -> bool:
    """Returns whether an IP header, with its options or extension headers, is a fragment's."""
    if header[0] >> 4 == 4:
        return bool(int.from_bytes(header[6:8]) & 0x3FFF)
    kind, at = header[6], 40
    while at < len(header):
        # With neither an offset nor the M flag, the packet is whole (RFC 6946).
        if kind == FRAGMENT and int.from_bytes(header[at + 2 : at + 4]) & 0xFFF9:
            return True
        kind, at = header[at], at + (8 if kind == FRAGMENT else 8 * (header[at + 1] + 1))
    return False


def _is_signed(options: bytes) -> bool:
    while len(options) >= 2 and options[0] != END:
        if options[0] in SIGNATURES:
            return True
        options = options[1 if options[0] == NOP else options[1] or len(options) :]
    return False


def _with_field(blank: bytes, at: int, right: int, original: int) -> bytes:
    """Fills in a checksum that is as wrong as the original's.

    `right` is the checksum of `blank`. `original` is the checksum of the original bytes including
    their checksum field, which is 0 if they are intact.
    """
    return blank[:at] + ((right - original) % 0xFFFF).to_bytes(2) + blank[at + 2 :]


def _tcp_checksum(packet: Packet, segment: bytes) -> int:
    """Returns the checksum over the pseudo-header and the segment, with its checksum field."""
    size = 4 if packet.family == 4 else 16
    addresses = packet.source[-size:] + packet.destination[-size:]
    return checksum(addresses + struct.pack("!HH", TCP, len(segment)) + segment)


def _tcp_header(original: bytes, earlier: int, is_last: bool) -> bytes:
    """Returns the header, without a checksum, of the piece after `earlier` bytes of payload."""
    header = bytearray(original)
    header[4:8] = ((int.from_bytes(original[4:8]) + earlier) % 2**32).to_bytes(4)
    if not is_last:
        header[13] &= ~(FIN | PSH)
    if earlier and header[13] & URG:
        urgent = max(int.from_bytes(original[18:20]) - earlier, 0)
        header[18:20] = urgent.to_bytes(2)
        if not urgent:
            header[13] &= ~URG
    header[16:18] = bytes(2)
    return bytes(header)


def _ip_header(original: bytes, segment_len: int, number: int, count: int) -> bytes:
    if original[0] >> 4 == 6:
        return original[:4] + (len(original) - 40 + segment_len).to_bytes(2) + original[6:]
    ip_id = (int.from_bytes(original[4:6]) * count + number) % 2**16
    fields = struct.pack("!HH", len(original) + segment_len, ip_id)
    blank = original[:2] + fields + original[6:10] + bytes(2) + original[12:]
    return _with_field(blank, 10, checksum(blank), checksum(original))


def cut(packet: Packet, frame: bytes, mtu: int) -> list[tuple[Packet, bytes]]:
    """Returns the pieces of a frame's packet, or [] if the packet may not be cut.

    Each piece is a `Packet` and its bytes, which start at the IP header.
    """
    ip, segment = frame[packet.l3 : packet.l4], frame[packet.l4 : packet.l3 + packet.length]
    if not packet.allows_icmp_error or packet.protocol != TCP or _is_fragment(ip):
        return []
    tcp_len = 4 * (segment[12] >> 4)
    tcp, payload = segment[:tcp_len], segment[tcp_len:]
    if tcp_len < 20 or len(ip) + tcp_len > HEADERS_MAX or not payload:
        return []
    room = (mtu - len(ip) - tcp_len) // 2 * 2
    if tcp[13] & (SYN | RST) or _is_signed(tcp[20:]) or len(payload) > room * PIECES_MAX:
        return []
    count = -(-len(payload) // room)
    size = -(-len(payload) // count)
    size += size % 2
    original = _tcp_checksum(packet, segment)
    found = []
    for number in range(count):
        part = payload[number * size : (number + 1) * size]
        blank = _tcp_header(tcp, number * size, number + 1 == count) + part
        piece = _ip_header(ip, len(blank), number, count)
        piece += _with_field(blank, 16, _tcp_checksum(packet, blank), original)
        found.append((replace(packet, l3=0, l4=len(ip), length=len(piece)), piece))
    return found
