# SPDX-License-Identifier: BSD-2-Clause
"""Builds the description and remedy of each fault that both `doctor` and the agent report."""

from __future__ import annotations

from collections.abc import Collection
from shlex import quote
from typing import Final

from pyxdp_gossip.config.dataplane import DataplaneConfig
from pyxdp_gossip.dataplane.settings import announced_mss, mss_fits
from pyxdp_gossip.errors import abbreviate_list
from pyxdp_gossip.forward.encapsulation import CLIENT_MTU
from pyxdp_gossip.session import Address, Service

Fault = tuple[str, str]
"""A description of what is wrong, and its remedy."""
Faults = dict[str, Fault | tuple[str, str, int]]
"""Faults by problem code. A fault of another host has that host's id as its third element."""

OWN_TABLE: Final = "remove them, or set [announce] table to one that nothing else uses"


def small_mtu(
    plane: DataplaneConfig, what: str, mtu: int, own_mtu: int, version: int, advice: str = ""
) -> Fault | None:
    """Returns a fault if a client's largest packet exceeds the MTU once it is encapsulated.

    Args:
        what: The name of the interface or path whose MTU is `mtu`.
        own_mtu: The MTU of this host's interface.
        version: The IP version that is used between the hosts.
        advice: Extra instructions for raising the MTU, if any are needed.
    """
    overhead = plane.tunnel.overhead(version)
    if mtu >= CLIENT_MTU + overhead or mss_fits(plane.mss, own_mtu, mtu, overhead):
        return None
    mss4, mss6 = announced_mss("auto", mtu, overhead)
    mss = f"{min(mss4, mss6)}" if mtu < own_mtu else f'"auto" ({mss4} over IPv4, {mss6} over IPv6)'
    return (
        f"{what} takes {mtu}, {mtu - overhead} without the outer headers: clients whose strays "
        "exceed that are asked for smaller packets",
        f"set its MTU to {CLIENT_MTU + overhead} or more{advice}, or [dataplane] mss = {mss}: "
        "docs/network.md",
    )


def interfaces_down(names: Collection[str]) -> Fault:
    """Describes interfaces that exist but are down."""
    commands = " and ".join(f"`ip link set dev {quote(name)} up`" for name in names)
    text = f"{' and '.join(names)} {'are' if len(names) > 1 else 'is'} down"
    return text, f"{commands}, and look at the cable or peer"


def no_af_xdp(reason: str, remedy: str, *, has_flood_group: bool) -> Fault:
    """Describes queues without an AF_XDP loop, and what the XDP program cannot do in its place."""
    floods = "" if has_flood_group else ", and floods only through another host's AF_XDP"
    return (
        f"the XDP program forwards without AF_XDP, so it cannot fragment{floods}: {reason}",
        remedy,
    )


def no_address(address: Address, interface: str) -> Fault:
    """Describes the fault that this host's underlay address is not on any interface."""
    return (
        f"no interface has {address}: the other hosts cannot send packets here",
        f"ip addr add {address}/LENGTH dev {interface}, or change host.address",
    )


def duplicate(addresses: Collection[Address]) -> Fault:
    """Describes addresses for which the kernel detected a duplicate on another host."""
    them = "them" if len(addresses) > 1 else "it"
    return (
        f"another host on the same network has {' and '.join(map(str, addresses))}, so the kernel "
        f"does not use {them}: clients get no answer",
        "set a VIP on lo, or with `nodad`",
    )


def served_elsewhere(service: Service, reason: str) -> Fault:
    """Describes a service whose sockets are not in this network namespace.

    `netlink.unsupported_services` detects such services.
    """
    return (
        f"the sockets of {service} are not in this network namespace: {reason}",
        "leave it out of the configuration, or run the agent where the proxy is",
    )


def foreign_routes(count: int, table: int) -> Fault:
    """Describes routes that other programs added to the routing table of [announce]."""
    text = f"{count} routes of other programs are in table {table}, and may be announced too"
    return text, OWN_TABLE


def no_listener(services: Collection[Service | str]) -> Fault:
    """Describes services that have no listening socket."""
    return (
        f"nobody listens on {abbreviate_list(list(services))}: this host cannot serve clients",
        "start the proxy, or remove the service and reload",
    )
