# SPDX-License-Identifier: BSD-2-Clause
"""Implements the tunnel formats for the reference model, field by field from their RFCs."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Any, Final

IP_BYTES: Final = {4: 20, 6: 40}
UDP_BYTES = 8
ETHERNET_BYTES = 14
GUE_BYTES, GENEVE_BYTES, VXLAN_BYTES = 16, 24, 8
UDP = 17
CONTROL, PROBE, QUERY, PATH = 0x23, 1, 3, 5
PROBE_BYTES = UDP_BYTES + GUE_BYTES + 8  # The UDP length of a probe, including its nonce.
# The UDP length of a socket query: that of a probe, plus a segment's IP and TCP headers.
QUERY_BYTES = PROBE_BYTES + 60
INNER_PROTOCOLS: Final = {4: 4, 6: 41}
ETHERTYPES: Final = {4: 0x0800, 6: 0x86DD}
FRAME_FOLLOWS = 0x6558


@dataclass(frozen=True, slots=True)
class Flavour:
    """A variant of the tunnel encapsulation.

    Attributes:
        name: The tunnel format.
        version: The IP version of the outer header.
        checksum: Whether UDP over IPv6 has a real checksum instead of zero.
    """

    name: str = "gue"
    version: int = 4
    checksum: bool = False
    vni: int = 0

    @property
    def shim_bytes(self) -> int:
        """The number of bytes between the outer and the inner IP header."""
        return {
            "gue": UDP_BYTES + GUE_BYTES,
            "geneve": UDP_BYTES + GENEVE_BYTES + ETHERNET_BYTES,
            "vxlan": UDP_BYTES + VXLAN_BYTES + ETHERNET_BYTES,
            "ipip": 0,
        }[self.name]

    @property
    def is_summed(self) -> bool:
        """Whether the outer UDP header gets a checksum, at least where one can be derived."""
        return self.checksum or (self.version == 4 and self.name != "ipip")

    @property
    def overhead(self) -> int:
        """The number of bytes that encapsulation adds to an IP packet."""
        return IP_BYTES[self.version] + self.shim_bytes


GUE_IPV4: Final = Flavour()
FLAVOURS: Final = (
    GUE_IPV4,
    Flavour("gue", 6, checksum=True),
    Flavour("gue", 6),
    Flavour("geneve", 4, vni=0x123456),
    Flavour("geneve", 6, checksum=True, vni=7),
    Flavour("vxlan", 4, vni=42),
    Flavour("vxlan", 6, checksum=True),
    Flavour("ipip", 4),
    Flavour("ipip", 6),
)


def checksum(data: bytes) -> int:
    """Returns the Internet checksum (RFC 1071) of data whose checksum field is zero."""
    total = sum(struct.unpack(f"!{(len(data) + 1) // 2}H", data + bytes(len(data) % 2)))
    # Folding the carries into 16 bits gives the sum modulo 0xFFFF, but 0xFFFF in place of 0.
    return 0xFFFF - (total % 0xFFFF or 0xFFFF)


def has_checksum(inner: bytes, packet: Any) -> bool:
    """Returns whether the inner packet's own checksum covers its whole payload."""
    header, protocol = packet.l4 - packet.l3, inner[9 if packet.family == 4 else 6]
    if packet.family == 4 and int.from_bytes(inner[6:8]) & 0x3FFF:
        return False
    if packet.family == 6 and header != 40:
        return False
    if protocol not in (6, UDP, 1 if packet.family == 4 else 58):
        return False
    if protocol == UDP:
        length, field = struct.unpack_from("!HH", inner, header + 4)
        return field != 0 and length == packet.length - header
    return True


def checksum_error(inner: bytes, packet: Any) -> int:
    """Returns by how much a packet's sum differs from what its own checksums promise.

    The result is 0 for an intact packet, and for one without a checksum that covers all of it.
    """
    if not has_checksum(inner, packet):
        return 0
    header, protocol = packet.l4 - packet.l3, inner[9 if packet.family == 4 else 6]
    addresses = inner[12:20] if packet.family == 4 else inner[8:40]
    pseudo = b"" if protocol == 1 else addresses + struct.pack("!HH", protocol, len(inner) - header)
    return -checksum(pseudo + inner[0 if packet.family == 4 else header :]) % 0xFFFF


def shim(
    flavour: Flavour, family: int, mark: int, cookie: bytes, ends: tuple[bytes, bytes]
) -> bytes:
    """Returns the headers between the outer UDP (or IP) header and the inner packet.

    `ends` holds the packed outer source and destination addresses.
    """
    source, destination = ends
    private = struct.pack("!BBH", 1, mark, 0) + cookie
    ethernet = b"\2\0" + destination[-4:] + b"\2\0" + source[-4:] + ETHERTYPES[family].to_bytes(2)
    if flavour.name == "gue":
        return struct.pack("!BBH", 3, INNER_PROTOCOLS[family], 0) + private
    if flavour.name == "geneve":
        base = struct.pack("!BBHI", 4, 0, FRAME_FOLLOWS, flavour.vni << 8)
        return base + struct.pack("!HBB", 0xFF58, 1, 3) + private + ethernet
    if flavour.name == "vxlan":
        return struct.pack("!II", 0x08000000, flavour.vni << 8) + ethernet
    return b""


def outer_headers(world: Any, route: Any, packet: Any, mark: int, port: int, flow: int) -> bytes:
    """Returns all headers from the outer IP header to the inner packet, with UDP checksum 0."""
    flavour = world.flavour
    source, destination = world.address.packed, route.destination.packed
    inner = shim(flavour, packet.family, route.mark | mark, route.cookie, (source, destination))
    length = flavour.overhead + packet.length
    protocol = UDP
    if flavour.name == "ipip":
        protocol = INNER_PROTOCOLS[packet.family]
    else:
        udp_len = length - IP_BYTES[flavour.version]
        inner = struct.pack("!HHHH", port, world.tunnel_port, udp_len, 0) + inner
    if flavour.version == 6:
        first = 0x60000000 | packet.tos << 20 | flow & 0xFFFFF
        return struct.pack("!IHBB", first, length - 40, protocol, 64) + source + destination + inner
    ip = bytearray(
        struct.pack("!BBHHHBBH", 0x45, packet.tos, length, 0, 0x4000, 64, protocol, 0)
        + source
        + destination
    )
    ip[10:12] = checksum(bytes(ip)).to_bytes(2)
    return bytes(ip) + inner


def with_checksum(headers: bytes, inner: bytes, error: int) -> bytes:
    """Returns the outer headers with a UDP checksum that is wrong by `error`."""
    at = IP_BYTES[headers[0] >> 4]
    udp = headers[at:] + inner
    pseudo = headers[12 if at == IP_BYTES[4] else 8 : at] + struct.pack("!II", len(udp), UDP)
    value = (checksum(pseudo + udp) + error) % 0xFFFF or 0xFFFF
    return headers[: at + 6] + value.to_bytes(2) + headers[at + 8 :]


@dataclass(frozen=True, slots=True)
class Shim:
    """The parsed headers between outer and inner IP. `cookie` is None in a format without one."""

    inner_at: int
    kind: int  # The inner protocol (4 or 41, if it is valid), or the type of a control message.
    mark: int = 0
    cookie: bytes | None = None
    is_well_formed: bool = True
    is_probe: bool = False


def is_for_tunnel(world: Any, packet: Any) -> bool:
    """Returns whether a packet's protocol and port match the tunnel, whatever its destination."""
    if packet.protocol == UDP:
        return bool(packet.destination_port == world.tunnel_port)
    return world.flavour.name == "ipip" and packet.protocol in INNER_PROTOCOLS.values()


def _inner_kind(ethernet: bytes) -> int:
    ethertype = int.from_bytes(ethernet[12:14])
    return {0x0800: 4, 0x86DD: 41}.get(ethertype, 0)


def _read_gue(data: bytes, at: int, data_allowed: bool) -> Shim | None:
    header = data[at : at + GUE_BYTES]
    if len(header) < GUE_BYTES:
        return None
    first, kind, flags, version, mark = struct.unpack_from("!BBHBB", header)
    is_probe = first == CONTROL
    fits = kind in (PROBE, QUERY, PATH) if is_probe else first == 3 and data_allowed
    well_formed = flags == 0 and version == 1 and fits
    return Shim(at + GUE_BYTES, kind, mark, header[8:], well_formed, is_probe)


def _read_geneve(data: bytes, at: int) -> Shim | None:
    header = data[at : at + GENEVE_BYTES + ETHERNET_BYTES]
    if len(header) < GENEVE_BYTES + ETHERNET_BYTES:
        return None
    base = struct.unpack_from("!BBH", header)
    option = struct.unpack_from("!HBBBB", header, 8)
    well_formed = base == (4, 0, FRAME_FOLLOWS) and option[:4] == (0xFF58, 1, 3, 1)
    kind = _inner_kind(header[GENEVE_BYTES:])
    return Shim(at + len(header), kind, option[4], header[16:24], well_formed)


def _read_vxlan(data: bytes, at: int) -> Shim | None:
    header = data[at : at + VXLAN_BYTES + ETHERNET_BYTES]
    if len(header) < VXLAN_BYTES + ETHERNET_BYTES:
        return None
    well_formed = header[:4] == b"\x08\0\0\0"
    return Shim(at + len(header), _inner_kind(header[VXLAN_BYTES:]), is_well_formed=well_formed)


def read_shim(world: Any, frame: bytes, outer: Any) -> Shim | None:
    """Parses the tunnel headers before the inner packet, or returns None if they are truncated."""
    name = world.flavour.name
    if outer.protocol != UDP:
        return Shim(outer.l4, outer.protocol)
    at = outer.l4 + UDP_BYTES
    if at >= len(frame):
        return None
    if name in ("gue", "ipip") or frame[at] == CONTROL:
        return _read_gue(frame, at, name == "gue")
    return _read_geneve(frame, at) if name == "geneve" else _read_vxlan(frame, at)


def reply_to_probe(frame: bytes, outer: Any, cookie: bytes) -> bytes | None:
    """Returns the reply to a probe, or None if the probe's payload is not exactly one nonce."""
    return _control_reply(frame, outer, cookie, PROBE_BYTES, 2)


def reply_to_query(frame: bytes, outer: Any, cookie: bytes, is_known: bool) -> bytes | None:
    """Returns the reply to a socket query, or None if the query has the wrong length.

    The reply's mark reports whether the kernel has the session.
    """
    return _control_reply(frame, outer, cookie, QUERY_BYTES, 4, 3 if is_known else 0)


def _control_reply(
    frame: bytes, outer: Any, cookie: bytes, length: int, kind: int, mark: int | None = None
) -> bytes | None:
    """Builds a reply by swapping addresses and ports, with the cookie for the reverse direction."""
    if frame[outer.l4 + 4 : outer.l4 + 6] != length.to_bytes(2):
        return None
    if len(frame) < outer.l4 + length:
        return None
    reply = bytearray(frame)
    reply[0:6], reply[6:12] = frame[6:12], frame[0:6]
    at, size = (outer.l3 + 12, 4) if outer.family == 4 else (outer.l3 + 8, 16)
    udp = outer.l4
    reply[at : at + 2 * size] = frame[at + size : at + 2 * size] + frame[at : at + size]
    reply[udp : udp + 4] = frame[udp + 2 : udp + 4] + frame[udp : udp + 2]
    reply[udp + 9] = kind
    if mark is not None:
        reply[udp + 13] = mark
    reply[udp + 16 : udp + 24] = cookie
    reply[udp + 6 : udp + 8] = bytes(2)
    if outer.family == 6:
        pseudo = bytes(reply[at : at + 32]) + struct.pack("!II", length, UDP)
        value = checksum(pseudo + bytes(reply[udp : udp + length])) or 0xFFFF
        reply[udp + 6 : udp + 8] = value.to_bytes(2)
    return bytes(reply)
