# SPDX-License-Identifier: BSD-2-Clause
"""Describes many services in few lines, in the notation of [[service]]."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from ipaddress import collapse_addresses, ip_network
from itertools import groupby
from typing import Any, Final

from pyxdp_gossip.addresses import Address, Prefix
from pyxdp_gossip.errors import abbreviate_list
from pyxdp_gossip.session import Service

LISTED_MAX: Final = 8
"""Up to this many services or addresses are listed one by one."""


def summarize(services: Collection[Service]) -> dict[str, list[Service]]:
    """Maps each line of the summary to the services that it stands for.

    VIPs with the same ports and protocols share a line, such as
    `tcp+udp 198.51.100.0/24 port 80, 443`.
    """
    if len(services) <= LISTED_MAX:
        return {str(service): [service] for service in services}
    by_vip: defaultdict[Address, list[Service]] = defaultdict(list)
    for service in services:
        by_vip[service.vip].append(service)
    groups: defaultdict[tuple[str, str], list[Service]] = defaultdict(list)
    for own in by_vip.values():
        ports = {
            protocol: format_ports(service.port for service in own if service.protocol == protocol)
            for protocol in ("tcp", "udp")
        }
        for service in own:
            protocols = "tcp+udp" if ports["tcp"] == ports["udp"] else service.protocol
            groups[protocols, ports[service.protocol]].append(service)
    lines = {}
    for (label, numbers), group in groups.items():
        vips = abbreviate_list(prefixes_of({service.vip for service in group}), LISTED_MAX)
        lines[f"{label} {vips} port {numbers}" if group[1:] else str(group[0])] = group
    return lines


def prefixes_of(addresses: Collection[Address]) -> list[str]:
    """Returns the fewest prefixes that cover exactly these addresses, IPv4 first."""
    return list(map(format_prefix, collapse([ip_network(address) for address in addresses])))


def collapse(prefixes: Collection[Any]) -> list[Prefix]:
    """Merges overlapping and adjacent prefixes of both IP versions, and returns IPv4 first."""
    if len(prefixes) == 1:  # This shortcut speeds up files with thousands of [[service]] tables.
        return list(prefixes)
    by_version = ([prefix for prefix in prefixes if prefix.version == v] for v in (4, 6))
    return [prefix for family in by_version for prefix in collapse_addresses(family)]


def format_prefix(prefix: Prefix) -> str:
    """Formats a prefix, without a length if it is a single address."""
    return str(prefix if prefix.num_addresses > 1 else prefix.network_address)


def format_ports(ports: Iterable[int]) -> str:
    """Joins consecutive ports into ranges, such as `80, 8000-8100`."""
    runs = groupby(enumerate(sorted(ports)), key=lambda pair: pair[1] - pair[0])
    ranges = [[port for _, port in run] for _, run in runs]
    return ", ".join(f"{run[0]}-{run[-1]}" if run[1:] else str(run[0]) for run in ranges)
