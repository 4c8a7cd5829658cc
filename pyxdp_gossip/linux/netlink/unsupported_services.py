# SPDX-License-Identifier: BSD-2-Clause
"""Detects services whose sockets XDP cannot find: those behind IPVS or in another namespace."""

from __future__ import annotations

import socket
from collections.abc import Collection
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final

from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.interfaces import link
from pyxdp_gossip.linux.netlink.routes import host_routes
from pyxdp_gossip.session import Service

VIRTUAL_SERVERS: Final = Path("/proc/thread-self/net/ip_vs")

Endpoint = tuple[str, IPv4Address | IPv6Address, int]
"""The upper-case protocol name, the address and the port of a virtual server."""


def served_elsewhere(
    services: Collection[Service], uplinks: Collection[str], vrf: int = 0
) -> dict[Service, str]:
    """Returns the services whose connections bypass this namespace's sockets, with the reason.

    The check costs one route lookup per VIP, regardless of the number of services on that VIP.

    Args:
        uplinks: The names of the interfaces on which the connections arrive.
        vrf: The index of the uplinks' VRF device, or 0.

    Raises:
        HostError: The kernel rejected a route lookup.
    """
    virtual = virtual_servers(_ipvs_table())
    routes = host_routes({service.vip for service in services}, vrf)
    ours = {_index(name) for name in uplinks} if routes else set()
    leads_to = {vip: _name(index) for vip, index in routes.items() if index not in ours}
    found = {}
    for service in services:
        if (service.protocol.upper(), service.vip, service.port) in virtual:
            found[service] = "IPVS serves it (`ipvsadm -Ln`)"
        elif name := leads_to.get(service.vip):
            found[service] = f"the VIP is routed out through {name} (`ip route get {service.vip}`)"
    return found


def _index(name: str) -> int:
    try:
        return link(name).index
    except HostError:
        return 0  # The interface was deleted in the meantime.


def _name(index: int) -> str:
    try:
        return socket.if_indextoname(index)
    except OSError:
        return ""  # The interface was deleted after the route lookup.


def _ipvs_table() -> str:
    try:
        return VIRTUAL_SERVERS.read_text()
    except OSError:  # This kernel lacks the module ip_vs, or has not loaded it.
        return ""


def virtual_servers(table: str) -> set[Endpoint]:
    """Parses the text of /proc/net/ip_vs into the endpoints of its virtual servers.

    Source of the format: ip_vs_info_seq_show() in net/netfilter/ipvs/ip_vs_ctl.c.
    """
    rows = (line.split() for line in table.splitlines())
    return {_parse_endpoint(row) for row in rows if row and row[0] in ("TCP", "UDP")}


def _parse_endpoint(row: list[str]) -> Endpoint:
    address, port = row[1].rsplit(":", 1)
    if address.startswith("["):
        return row[0], IPv6Address(address.strip("[]")), int(port, 16)
    return row[0], IPv4Address(int(address, 16)), int(port, 16)
