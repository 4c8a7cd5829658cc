# SPDX-License-Identifier: BSD-2-Clause
"""Defines the data path's settings, and derives the programs' configuration without any I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from operator import itemgetter
from pathlib import Path
from typing import Final, Literal

from pyxdp_gossip._native import (
    NO_TEMPLATE,
    RELAYS,
    ConfigStruct,
    buckets_for,
)
from pyxdp_gossip.addresses import Address, packed16
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.flood_limits import floods_per_s
from pyxdp_gossip.forward.encapsulation import ENCAPSULATIONS
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S

SESSIONS_PER_BUCKET: Final = 3.2  # A table is sized for a load of four fifths.
# The most events that one read takes from a ring. The limit bounds the duration of one iteration of
# the agent's loop.
EVENTS_PER_READ: Final = 4096
FLOOD_BURST_S: Final = 0.05
LOOPS_SEND, LOOPS_STAND_BY = 1, 2  # XG_LOOPS_* of csrc/packet/map_layout.h
IPV4_TCP_HEADERS: Final = 20 + 20
IPV6_TCP_HEADERS: Final = 40 + 20
MSS_MIN, MSS_MAX = 88, 32767  # The kernel accepts an MSS from TCP_MIN_MSS to MAX_TCP_WINDOW.
ATTACH_MODES: Final = {  # Maps [dataplane] mode to the attach mode of the XDP program.
    "auto": "auto",
    "native": "native",
    "zero-copy": "native",
    "copy": "native",
    "skb": "skb",
}


@dataclass(frozen=True, slots=True)
class DataplaneSettings:
    """The settings that are needed to create the data path.

    Attributes:
        config: The operator's configuration.
        address: This host's underlay address: the configured one, or else the interface's address.
        services: Maps each service to its slot (0..65534), which is stable on this host.
        flood_burst_s: The burst size of the rate limits, in seconds of traffic at their rate.
        grown: The number of buckets of each session table that has grown, by address family.
    """

    config: Config
    address: Address
    services: Mapping[Service, int]
    flood_burst_s: float = FLOOD_BURST_S
    grown: Mapping[int, int] = field(default_factory=dict)

    @property
    def pins(self) -> Path:
        """This host's pin folder in a BPF file system."""
        return self.config.dataplane.pins

    @property
    def by_slot(self) -> dict[int, Service]:
        """The services, keyed and ordered by slot."""
        ordered = sorted(self.services.items(), key=itemgetter(1))
        return {slot: service for service, slot in ordered}

    @property
    def buckets(self) -> dict[int, int]:
        """The number of buckets in the session table of each address family."""
        initial = {family: buckets_for(self.config.table.sessions(family)) for family in (4, 6)}
        return {**initial, **self.grown}

    @property
    def sessions_max(self) -> dict[int, int]:
        """The number of sessions that the table of each address family is sized for."""
        initial = {family: self.config.table.sessions(family) for family in (4, 6)}
        return initial | {family: int(n * SESSIONS_PER_BUCKET) for family, n in self.grown.items()}


def announced_mss(mss: int | Literal["auto"] | None, mtu: int, overhead: int) -> tuple[int, int]:
    """Returns the largest MSS that SYN-ACKs may announce over IPv4 and IPv6 (RFC 9293 3.7.1).

    A result of 0 means that there is no limit.

    Args:
        overhead: The size of the outer headers in bytes.
    """
    if mss != "auto":
        return mss or 0, mss or 0
    mss6 = min(max(mtu - overhead - IPV6_TCP_HEADERS, MSS_MIN), MSS_MAX)
    return min(mss6 + IPV6_TCP_HEADERS - IPV4_TCP_HEADERS, MSS_MAX), mss6


def fitted_mtu(settings: DataplaneSettings, config: ConfigStruct) -> int | None:
    """Returns the MTU that a configuration's MSS fits, or None if it does not limit the MSS."""
    overhead = settings.config.dataplane.tunnel.overhead(settings.address.version)
    return config.mss6 + IPV6_TCP_HEADERS + overhead if config.mss6 else None


def config_for_programs(
    settings: DataplaneSettings,
    *,
    netns_cookie: int,
    flood_template: int,
    mac: bytes,
    copies: Sequence[int],
    mtu: int,
    has_loops: int,
    is_tracked: bool,
) -> ConfigStruct:
    """Builds the programs' configuration from the settings and the current network state.

    Args:
        netns_cookie: The cookie of the network namespace that contains this host's sockets.
        flood_template: The index of the flood template, or NO_TEMPLATE.
        mac: This host's 6-byte MAC address.
        copies: The template indexes of the hosts that the flood group does not reach. If there is
            no flood template, these hosts also serve as relays, which flood a miss for this host.
        mtu: The smallest MTU of the interfaces and of the paths from the peers.
        has_loops: One of the `LOOPS_*` if any AF_XDP loop is running, and else 0.
        is_tracked: Whether conntrack tracks any connection. If so, some of those connections may
            be sessions of a proxy behind NAT.
    """
    options, gossip = settings.config.dataplane, settings.config.gossip
    group = gossip.flood_group
    overhead = options.tunnel.overhead(settings.address.version)
    mss4, mss6 = announced_mss(options.mss, mtu, overhead)
    rates_pps = (
        floods_per_s(options.flood_new_rate_pps, len(copies)),
        floods_per_s(options.flood_rate_pps, len(copies)),
        options.too_big_rate_pps,
        0,
    )
    return ConfigStruct(
        netns_cookie=netns_cookie,
        rate_interval_ns=tuple(NS_PER_S // rate if rate else 0 for rate in rates_pps),
        rate_burst_ns=int(settings.flood_burst_s * NS_PER_S),
        address_be=packed16(settings.address),
        flood_group_be=packed16(group) if group else bytes(16),
        tunnel_port_be=options.tunnel_port.to_bytes(2, "big"),
        host=settings.config.host.id,
        flood_template=flood_template,
        mac=mac,
        encapsulation=ENCAPSULATIONS[options.encapsulation].number,
        flood_copies=len(copies),
        has_loops=has_loops,
        relays=tuple(copies[:RELAYS]) if flood_template == NO_TEMPLATE else (),
        mss4=mss4,
        mss6=mss6,
        silence_s=options.silence_s,
        is_prompt=gossip.timing.is_prompt,
        is_untracked=not is_tracked,
    )


def xsk_mode(mode: str, attached: str) -> str:
    """Returns the mode of the AF_XDP sockets: "zero-copy", "copy" or "skb".

    Zero-copy mode is never chosen automatically. It saves copying the few strays, but makes the
    driver copy each of the host's own packets (linux/drivers/zero_copy.py).

    Args:
        mode: The value of [dataplane] mode.
        attached: The XDP attach mode, "native" or "skb".
    """
    if attached == "skb":
        return "skb"
    return "zero-copy" if mode == "zero-copy" else "copy"
