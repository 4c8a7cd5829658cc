# SPDX-License-Identifier: BSD-2-Clause
"""Holds the addresses and cookies that a host checks before it decapsulates a tunnel packet."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self

from pyxdp_gossip._native import PeerStruct, SenderStruct
from pyxdp_gossip.addresses import Address, address_of, packed16, unpacked16
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS, mac_of


@dataclass(frozen=True, slots=True)
class PeerCookies:
    """The cookies of one peer, (8,) bytes each. The `*_old` cookies derive from the previous key.

    Attributes:
        unicast, unicast_old: the cookies of packets from the peer to this host.
        flood, flood_old: the cookies of packets from the peer to the flood group.
        reply: the cookie of packets from this host to the peer.
    """

    unicast: bytes
    flood: bytes
    reply: bytes
    unicast_old: bytes
    flood_old: bytes


@dataclass(frozen=True, slots=True)
class TunnelReceiver:
    """This host's end of the tunnel, for a `Forwarder` that decapsulates tunnel packets.

    Attributes:
        address: this host's underlay address, (16,) bytes. An IPv4 address is IPv4-mapped.
        flood_group: the flood group's address in the same format, or zeros if there is no group.
        port: the tunnel's UDP port.
        encapsulation: a value of `enum xg_encapsulation`.
        mac: the destination MAC address that decapsulated packets get, (6,) bytes.
        senders: the address and the `struct xg_peer` of each other host, (n * 64,) bytes.
    """

    address: bytes
    flood_group: bytes
    port: int
    encapsulation: int
    mac: bytes
    senders: bytes

    @classmethod
    def build(
        cls,
        *,
        address: Address | str,
        flood_group: Address | str | None,
        port: int,
        mac: bytes | str,
        senders: Mapping[int, tuple[Address | str, PeerCookies]],
        encapsulation: str = "gue",
    ) -> Self:
        """Creates a receiver from Python objects.

        Args:
            address: this host's underlay address.
            flood_group: the multicast address of floods, or None if there is no group.
            port: the tunnel's UDP port, 1..65535.
            mac: this host's MAC address, as (6,) bytes or as text like 02:00:00:00:00:01.
            senders: maps each host id to the host's underlay address and cookies. Packets are only
                accepted from hosts that are active in the forwarder's owner states.
            encapsulation: "gue", "geneve", "vxlan" or "ipip".

        Raises:
            ValueError: an address, the port or the MAC address is invalid.
        """
        if not 1 <= port <= 65535:
            raise ValueError(f"tunnel port {port} is not in 1..65535")
        return cls(
            packed16(address_of(address)),
            packed16(address_of(flood_group)) if flood_group else bytes(16),
            port,
            ENCAPSULATIONS[encapsulation].number,
            mac_of(mac),
            b"".join(
                SenderStruct(packed16(address_of(address)), peer_struct(host, cookies)).pack()
                for host, (address, cookies) in senders.items()
            ),
        )

    def peers(self) -> dict[int, tuple[Address, PeerCookies]]:
        """Returns the senders in the form that `build()` takes."""
        return {
            peer.host: (unpacked16(address), cookies_of(peer))
            for address, peer in SenderStruct.iter_unpack(self.senders)
        }


def peer_struct(host: int, cookies: PeerCookies) -> PeerStruct:
    """Returns a peer's `struct xg_peer`, which the data path reads."""
    return PeerStruct(
        host=host,
        unicast_cookie=(cookies.unicast, cookies.unicast_old),
        flood_cookie=(cookies.flood, cookies.flood_old),
        reply_cookie=cookies.reply,
    )


def cookies_of(peer: PeerStruct) -> PeerCookies:
    """Returns the cookies in a `struct xg_peer`, which reverses `peer_struct`."""
    unicast, unicast_old = peer.unicast_cookie
    flood, flood_old = peer.flood_cookie
    return PeerCookies(
        unicast=unicast,
        unicast_old=unicast_old,
        flood=flood,
        flood_old=flood_old,
        reply=peer.reply_cookie,
    )
