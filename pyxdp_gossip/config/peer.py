# SPDX-License-Identifier: BSD-2-Clause
"""Reads the [[peer]] tables, which describe other hosts for replays and tests."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.config.host import HOST_ID_MAX
from pyxdp_gossip.config.schema import Setting, key, keys_of
from pyxdp_gossip.config.table_reader import TableReader
from pyxdp_gossip.config.value_types import ADDRESS, MAC, integer


@dataclass(frozen=True, slots=True)
class PeerConfig:
    """One [[peer]] table: a host whose header templates are built without the kernel's routes.

    `mac` is the next hop's MAC address, (6,) bytes.
    """

    id: int = key(integer(0, HOST_ID_MAX), "That host's `[host] id`.", example="4")
    address: Address = key(ADDRESS, "That host's `[host] address`.", example='"10.8.0.14"')
    mac: bytes = key(
        MAC,
        "MAC address of that host's interface. Set this or `gateway_mac`.",
        example='"02:00:00:00:00:04"',
        default_is="none; required without `gateway_mac`",
    )


KEYS: Final = keys_of(
    PeerConfig,
    gateway_mac=Setting(
        MAC,
        "MAC address of the next-hop router towards that host.",
        example='"02:00:00:00:00:01"',
        default_is="none; required without `mac`",
    ),
)


def read_peers(tables: Sequence[TableReader], own_id: int) -> tuple[PeerConfig, ...]:
    """Reads the peers without exact repetitions, in the order of the file.

    Args:
        tables: the [[peer]] tables.
        own_id: this host's id.

    Raises:
        ConfigError: a value is wrong, or two hosts share an id or an address.
    """
    peers: list[PeerConfig] = []
    for table in tables:
        values = table.values(KEYS)
        own, gateway = values["mac"], values.pop("gateway_mac")
        if (own is None) == (gateway is None):
            raise table.reject("mac", "set either `mac` or `gateway_mac`, but not both")
        peer = PeerConfig(**values | {"mac": own or gateway})
        if peer in peers:
            continue
        if peer.id == own_id:
            raise table.error("id", peer.id, "another host's id, not this host's own")
        if any(peer.id == other.id for other in peers):
            raise table.reject("id", f"{peer.id} is used twice; give each peer its own id")
        if any(peer.address == other.address for other in peers):
            raise table.reject("address", f"{peer.address} is used twice; list each address once")
        peers.append(peer)
    return tuple(peers)
