# SPDX-License-Identifier: BSD-2-Clause
"""Models how an AF_XDP loop fragments packets that exceed the path MTU (RFC 791, RFC 8200).

Like data_path.py, it is written from the documentation and prefers clarity to speed.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from tests.model.formats import checksum

if TYPE_CHECKING:
    from tests.model.parser import Packet

MTU_MIN: Final = 124
"""The smallest MTU for which a packet is fragmented.

The first fragment must hold the longest IPv4 header (60 bytes), plus the longest TCP header rounded
up to a multiple of 8 bytes (64).
"""
PIECES_MAX: Final = 64
BYTES_MAX: Final = 65535
END, NOP, COPIED = 0, 1, 0x80
ICMP: Final = 1
"""ICMP's protocol number. An ICMP error is never fragmented: its receiver needs the quote."""
UDP: Final = 17
FRAGMENT: Final = 44


def datagram_id(udp: bytes) -> bytes:
    """Returns the UDP checksum or, if there is none, the one's-complement sum of the datagram."""
    return udp[6:8] if any(udp[6:8]) else (0xFFFF - checksum(udp + bytes(len(udp) % 2))).to_bytes(2)


def fragment4(data: bytes, mtu: int) -> list[bytes]:
    """Returns the fragments of an IPv4 packet that exceeds `mtu`, or [] if that is not allowed.

    With DF set, only UDP is fragmented, and its checksum becomes the IP id.
    """
    length = 4 * (data[0] & 15)
    header, payload = data[:length], data[length:]
    original, flags = header, int.from_bytes(header[6:8])
    if flags & 0x4000 and data[9] == UDP:
        flags &= ~0x4000
        header = header[:4] + datagram_id(payload) + header[6:]
    payload_max = (mtu - length) // 8 * 8
    if mtu < MTU_MIN or flags & 0x4000 or (flags & 0x1FFF) * 8 + len(payload) > BYTES_MAX:
        return []
    parts = [payload[at : at + payload_max] for at in range(0, len(payload), payload_max)]
    if len(parts) > PIECES_MAX:
        return []
    found = []
    for number, part in enumerate(parts):
        offset_field = flags + number * payload_max // 8
        if number + 1 < len(parts):
            offset_field |= 0x2000
        mine = bytearray(header[:20] + (_copied(header[20:]) if number else header[20:]))
        mine[2:4], mine[6:8] = (length + len(part)).to_bytes(2), offset_field.to_bytes(2)
        found.append(_summed(bytes(mine), original) + part)
    return found


def fragment6(data: bytes, mtu: int) -> list[bytes]:
    """Like `fragment4`, for UDP over IPv6. The source port and checksum form the fragment id."""
    payload_max = (mtu - 48) // 8 * 8
    header, udp = data[:40], data[40:]
    fragment_id = udp[:2] + datagram_id(udp)
    found = []
    for at in range(0, len(udp), payload_max):
        part, has_more = udp[at : at + payload_max], at + payload_max < len(udp)
        length = (8 + len(part)).to_bytes(2)
        fragment_header = bytes([UDP, 0]) + (at | has_more).to_bytes(2)
        found.append(
            header[:4]
            + length
            + bytes([FRAGMENT])
            + header[7:]
            + fragment_header
            + fragment_id
            + part
        )
    return found if mtu >= MTU_MIN and len(found) <= PIECES_MAX else []


def _copied(options: bytes) -> bytes:
    """Returns the IP options for later fragments. Options without the copy flag become NOPs."""
    out, at = bytearray(options), 0
    while at < len(out) and out[at] != END:
        if out[at] == NOP:
            at += 1
            continue
        size = out[at + 1] if at + 1 < len(out) else 0
        if size < 2 or at + size > len(out):
            break
        if not out[at] & COPIED:
            out[at : at + size] = bytes([NOP]) * size
        at += size
    return bytes(out)


def _summed(header: bytes, original: bytes) -> bytes:
    """Returns the header with its checksum. An error in the original's checksum is preserved."""
    blank = header[:10] + bytes(2) + header[12:]
    # The one's-complement sum of a valid header is zero.
    wrong_by = (0xFFFF - checksum(original)) % 0xFFFF
    total = (checksum(blank) + wrong_by) % 0xFFFF or 0xFFFF if wrong_by else checksum(blank)
    return header[:10] + total.to_bytes(2) + header[12:]


def pieces(packet: Packet, frame: bytes, mtu: int) -> list[tuple[Packet, bytes]]:
    """Returns the fragments of a frame's packet, or [] if the packet may not be fragmented.

    Each fragment is a `Packet` and its bytes, which start at the IP header.
    """
    data = frame[packet.l3 : packet.l3 + packet.length]
    if data[9] == ICMP if packet.family == 4 else data[6] != UDP:
        return []
    parts = fragment4(data, mtu) if packet.family == 4 else fragment6(data, mtu)
    header = packet.l4 - packet.l3
    return [(replace(packet, l3=0, l4=header, length=len(piece)), piece) for piece in parts]
