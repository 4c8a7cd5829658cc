# SPDX-License-Identifier: BSD-2-Clause
"""Packs the maps of xsk_udp.bpf.c, which selects the datagrams for the fast path."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import ip_network
from typing import ClassVar, Final

from pyxdp_gossip._native.structs import codec_of
from pyxdp_gossip.afxdp.frame_filter import MAPPED, IpPrefix
from pyxdp_gossip.afxdp.multi_buffer import frame_size_for
from pyxdp_gossip.afxdp.umem import frame_capacity
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.netlink.table_routes import local_routes

FILTER: Final = codec_of("xg_udp_filter", "ifindex", "frame_max", "mac")
ADDRESS_KEY: Final = codec_of(
    "xg_udp_filter_key", "prefix_len", "queue", "port", "family", "address_be"
)
ETH_LEN: Final = 14
UNUSUAL_SOURCES: Final = ("0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/64", "fe00::/7")
"""The sources that the stack may drop, or that need a scope: unspecified, loopback, multicast,
reserved, IPv4-mapped and IPv6 link-local addresses.

Source: ip_route_input_slow() and ip6_rcv_core() in Linux 6.1.
"""


@dataclass(frozen=True, slots=True)
class UdpFilter:
    """The content of the program's maps before any port is added.

    Attributes:
        address_keys: the keys of the sources that are left to the stack.
    """

    OBJECT: ClassVar[str] = "xsk_udp"
    HAS_FALLBACK: ClassVar[bool] = True

    mac: bytes
    frame_max: int
    address_keys: tuple[bytes, ...]

    def pack(self, ifindex: int) -> bytes:
        """Returns the `struct xg_udp_filter`."""
        return FILTER.pack(ifindex, self.frame_max, self.mac)


def make_udp_filter(link: netlink.Link) -> UdpFilter:
    """Returns an interface's filter. The host's own and broadcast addresses are unusual sources."""
    sources = [*map(ip_network, UNUSUAL_SOURCES), *(route.prefix for route in local_routes())]
    frame_max = min(link.mtu + ETH_LEN, frame_capacity(frame_size_for(link.mtu)))
    return UdpFilter(link.mac, frame_max, tuple(address_keys([0], 0, sources)))


def address_keys(queues: Iterable[int], port: int, prefixes: Iterable[IpPrefix]) -> set[bytes]:
    """Returns the keys that send the datagrams to a port to the sockets of these queues."""
    rows = [
        (64 + 128 - prefix.max_prefixlen + prefix.prefixlen, prefix.version, _packed(prefix))
        for prefix in prefixes
    ]
    return {
        ADDRESS_KEY.pack(length, queue, port, version, address)
        for queue in queues
        for length, version, address in rows
    }


def queue_of(key: bytes) -> int | None:
    """Returns the queue of a destination's key, or None for a source's key."""
    _, queue, port, _, _ = ADDRESS_KEY.unpack(key)
    return int(queue) if port else None


def _packed(prefix: IpPrefix) -> bytes:
    return (MAPPED if prefix.version == 4 else b"") + prefix.network_address.packed
