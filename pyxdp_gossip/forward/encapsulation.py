# SPDX-License-Identifier: BSD-2-Clause
"""Defines the tunnel formats: their overhead, and the shim between the outer and the inner IP."""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from pyxdp_gossip._native import (
    GENEVE_CLASS,
    GENEVE_FIRST,
    GENEVE_LEN,
    GENEVE_TYPE,
    GENEVE_WORDS,
    GUE_DATA,
    GUE_LEN,
    SHIM_FORMAT,
    VXLAN_FLAGS,
    VXLAN_LEN,
)
from pyxdp_gossip._native import MARK_FLOOD as MARK_FLOOD
from pyxdp_gossip._native import MARK_HOP as MARK_HOP

Address = IPv4Address | IPv6Address
MAC: Final = re.compile(r"[0-9A-Fa-f]{2}(:[0-9A-Fa-f]{2}){5}")

ETHERTYPE_IPV4: Final = 0x0800
ETHERTYPE_IPV6: Final = 0x86DD
ETHERTYPE_TEB: Final = 0x6558  # Transparent Ethernet Bridging: the payload is an Ethernet frame.

IP_LEN: Final = {4: 20, 6: 40}
UDP_LEN: Final = 8
ETH_LEN: Final = 14
VNI_MAX: Final = (1 << 24) - 1
# The clients' Ethernet MTU. The MTU between the hosts must be larger by the tunnel's `overhead`.
CLIENT_MTU: Final = 1500


@dataclass(frozen=True, slots=True)
class Encapsulation:
    """One tunnel format.

    Attributes:
        number: the format's value in `enum xg_encapsulation` (csrc/packet/encapsulation.h).
        shim_len: the length of the shim, which is all bytes between the outer and inner IP headers.
        has_udp: whether the shim starts with a UDP header.
        payload_offset: the offset in the shim of the field that names the inner packet's protocol,
            or None if the outer IP header names it.
        mark_offset, cookie_offset: the offsets in the shim of the mark (a byte of flags such as
            MARK_FLOOD) and of the cookie (a keyed hash of the outer addresses), or None if the
            format lacks the field.
        port: the UDP port that IANA assigned. IP-in-IP sends its probes to the port of GUE.
    """

    number: int
    shim_len: int
    has_udp: bool
    payload_offset: int | None
    mark_offset: int | None
    cookie_offset: int | None
    port: int

    @property
    def is_marked(self) -> bool:
        """Whether the format carries a mark and a cookie."""
        return self.mark_offset is not None


ENCAPSULATIONS: Final = {
    "gue": Encapsulation(0, UDP_LEN + GUE_LEN, True, 9, 13, 16, 6080),
    "geneve": Encapsulation(1, UDP_LEN + GENEVE_LEN + ETH_LEN, True, 44, 21, 24, 6081),
    "vxlan": Encapsulation(2, UDP_LEN + VXLAN_LEN + ETH_LEN, True, 28, None, None, 4789),
    "ipip": Encapsulation(3, 0, False, None, None, None, 6080),
}
"""Maps each format's name in the configuration to its layout."""


def overhead(encapsulation: str, version: int) -> int:
    """Returns how many bytes a format adds to an IP packet, without the outer Ethernet header.

    Args:
        encapsulation: a key of `ENCAPSULATIONS`.
        version: the version of the outer IP header, 4 or 6.
    """
    return IP_LEN[version] + ENCAPSULATIONS[encapsulation].shim_len


def mac_of(value: bytes | str) -> bytes:
    """Returns the 6 bytes of a MAC address, given as bytes or as text like 02:00:00:00:00:01.

    Raises:
        ValueError: the value is not a MAC address.
    """
    if isinstance(value, str):
        if not MAC.fullmatch(value):
            raise ValueError(f"{value!r}: expected a MAC address like 02:00:00:00:00:01")
        return bytes.fromhex(value.replace(":", ""))
    if len(value) != 6:
        raise ValueError(f"a MAC address has 6 bytes, not {len(value)}")
    return bytes(value)


def inner_mac(address: Address) -> bytes:
    """Returns a host's MAC address in the inner Ethernet header of Geneve and VXLAN.

    The MAC address consists of 02:00 and the last four bytes of the host's underlay address. The
    hosts of a POP ignore the inner MAC address. A kernel tunnel device that receives the packets
    can be configured with this address.
    """
    return b"\x02\x00" + address.packed[-4:]


def shim_headers(
    encapsulation: str, source: Address, destination: Address, *, mark: int, cookie: bytes, vni: int
) -> bytes:
    """Returns the headers between UDP (or IP, for IP-in-IP) and the inner packet.

    The field for the inner packet's protocol is left at 0.

    Source: draft-ietf-intarea-gue-09 section 3 (private data: surplus header length); RFC 8926
    section 3.4 and 3.5; RFC 7348 section 5.
    """
    private = struct.pack("!BBH8s", SHIM_FORMAT, mark, 0, cookie)
    ethernet = inner_mac(destination) + inner_mac(source) + bytes(2)
    if encapsulation == "gue":
        return struct.pack("!BBH", GUE_DATA, 0, 0) + private
    if encapsulation == "geneve":
        option = struct.pack("!HBB", GENEVE_CLASS, GENEVE_TYPE, GENEVE_WORDS) + private
        return struct.pack("!BBHI", GENEVE_FIRST, 0, ETHERTYPE_TEB, vni << 8) + option + ethernet
    if encapsulation == "vxlan":
        return struct.pack("!II", VXLAN_FLAGS << 24, vni << 8) + ethernet
    return b""


def multicast_mac(group: Address) -> bytes:
    """Returns the 6-byte Ethernet address of an IP multicast group.

    Source: RFC 1112 section 6.4; RFC 2464 section 7.
    """
    if isinstance(group, IPv6Address):
        return b"\x33\x33" + group.packed[-4:]
    return b"\x01\x00\x5e" + bytes([group.packed[1] & 0x7F]) + group.packed[2:]
