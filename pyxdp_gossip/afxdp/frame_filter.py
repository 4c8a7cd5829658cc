# SPDX-License-Identifier: BSD-2-Clause
"""Packs the ports, addresses and EtherTypes that a socket receives, for xsk_filter.bpf.c."""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network
from operator import index
from typing import ClassVar, Final, Protocol

from pyxdp_gossip._native.structs import codec_of
from pyxdp_gossip.session import Service

Numbers = int | Iterable[int] | None
"""One port or EtherType, several of them, or None."""
IpAddress = IPv4Address | IPv6Address
IpPrefix = IPv4Network | IPv6Network
Addresses = str | IpAddress | IpPrefix | Iterable[str | IpAddress | IpPrefix] | None
"""One address or prefix, several of them, or None."""

NUMBERS: Final = 1 << 16
FILTER: Final = codec_of(
    "xg_frame_filter", "ifindex", "udp", "tcp", "ether_types", "addresses_digest"
)
ADDRESS_KEY: Final = codec_of(
    "xg_frame_filter_key", "prefix_len", "family", "protocol", "port", "address_be"
)
ICMP_ERRORS: Final = 1 << 31  # XG_FILTER_ICMP_ERRORS
IP_ETHER_TYPES: Final = (0x0800, 0x86DD)
PROTOCOLS: Final = {"udp": socket.IPPROTO_UDP, "tcp": socket.IPPROTO_TCP}
MAPPED: Final = bytes(10) + b"\xff\xff"


class XskFilter(Protocol):
    """The name of an XDP program's object file, and the content of its maps."""

    OBJECT: ClassVar[str]
    HAS_FALLBACK: ClassVar[bool]  # An ordinary socket gets the frames that AF_XDP does not.

    @property
    def address_keys(self) -> tuple[bytes, ...]:
        """The keys of the map `addresses`."""

    def pack(self, ifindex: int) -> bytes:
        """Returns the value of the map `filter`. Sockets share a program if this is equal."""


@dataclass(frozen=True, slots=True)
class FrameFilter:
    """The content of the program's maps.

    Attributes:
        bitmaps: the three bitmaps of `struct xg_frame_filter`.
        address_keys: the keys of the map `addresses`, sorted.
        icmp_errors: whether the ports also match the session that an ICMP error quotes.
    """

    OBJECT: ClassVar[str] = "xsk_filter"
    HAS_FALLBACK: ClassVar[bool] = False

    bitmaps: tuple[bytes, bytes, bytes]
    address_keys: tuple[bytes, ...]
    icmp_errors: bool = False

    @property
    def selects_tcp(self) -> bool:
        """Whether a TCP segment can match, by its port or by its EtherType."""
        _, tcp, types = self.bitmaps
        return any(tcp) or any(types[number // 8] >> number % 8 & 1 for number in IP_ETHER_TYPES)

    @property
    def selects_only_tcp(self) -> bool:
        """Whether the filter has TCP ports and nothing else."""
        udp, _, types = self.bitmaps
        return not any(udp) and not any(types)

    def pack(self, ifindex: int) -> bytes:
        """Returns the `struct xg_frame_filter`."""
        digest = int.from_bytes(hashlib.sha256(b"".join(self.address_keys)).digest()[:4]) | 1
        flagged_index = ifindex | ICMP_ERRORS * self.icmp_errors
        return FILTER.pack(flagged_index, *self.bitmaps, digest * bool(self.address_keys))


def make_filter(
    udp: Numbers, tcp: Numbers, ether_type: Numbers, address: Addresses, icmp_errors: bool = False
) -> FrameFilter | None:
    """Returns the filter, or None if all arguments are None.

    Raises:
        TypeError: an argument is neither a number nor an iterable of numbers.
        ValueError: a number or an address is invalid, or the filter would select nothing.
    """
    if (address is not None or icmp_errors) and udp is None and tcp is None:
        name = "icmp_errors" if icmp_errors else "address"
        raise ValueError(f"{name}= needs udp= or tcp= as well")
    if udp is None and tcp is None and ether_type is None:
        return None
    bitmaps = _bitmap("udp", udp), _bitmap("tcp", tcp), _bitmap("ether_type", ether_type)
    if not any(map(any, bitmaps)):
        raise ValueError(
            "udp=, tcp= and ether_type= are empty, so the socket would receive nothing"
        )
    address_keys = tuple(sorted(set(map(_address_key, prefixes_of(address)))))
    return FrameFilter(bitmaps, address_keys, bool(icmp_errors))


def filter_for_services(services: Iterable[Service]) -> FrameFilter:
    """Returns the filter for exactly these services, and for the ICMP errors that quote them.

    Raises:
        ValueError: there is no service.
    """
    if not (wanted := set(services)):
        raise ValueError("there is no service, so the sockets would receive nothing")
    udp, tcp = (
        _bitmap(name, [each.port for each in wanted if each.protocol == name])
        for name in ("udp", "tcp")
    )
    keys = (_address_key(ip_network(s.vip), PROTOCOLS[s.protocol], s.port) for s in wanted)
    return FrameFilter((udp, tcp, _bitmap("ether_type", None)), tuple(sorted(keys)), True)


def prefixes_of(address: Addresses) -> list[IpPrefix]:
    """Returns the prefixes of the argument `address`. Raises ValueError if it is invalid."""
    if address is None:
        return []
    # A prefix is iterable too, and ip_network() would take a number for an address.
    if isinstance(address, str | IpPrefix) or not isinstance(address, Iterable):
        return [ip_network(str(address))]
    if not (prefixes := [ip_network(str(item)) for item in address]):
        raise ValueError("address= is empty, so the socket would receive nothing")
    return prefixes


def _address_key(prefix: IpPrefix, protocol: int = 0, port: int = 0) -> bytes:
    packed = (MAPPED if prefix.version == 4 else b"") + prefix.network_address.packed
    free_bits = prefix.max_prefixlen - prefix.prefixlen
    return ADDRESS_KEY.pack(32 + 128 - free_bits, prefix.version, protocol, port, packed)


def _bitmap(name: str, numbers: Numbers) -> bytes:
    if isinstance(numbers, str | bytes | bool | float):
        raise TypeError(f"{name} is {numbers!r}, expected a number or a list of numbers")
    bitmap = bytearray(NUMBERS // 8)
    if numbers is not None:
        for number in map(index, numbers if isinstance(numbers, Iterable) else (numbers,)):
            if not 0 <= number < NUMBERS:
                raise ValueError(f"{name} contains {number}, expected 0..{NUMBERS - 1}")
            bitmap[number // 8] |= 1 << number % 8
    return bytes(bitmap)
