# SPDX-License-Identifier: BSD-2-Clause
"""Builds the description and remedy of each fault that both `doctor` and the agent report."""

from __future__ import annotations

from collections.abc import Collection
from shlex import quote

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.problems import Fault
from pyxdp_gossip.errors import abbreviate_list, format_count
from pyxdp_gossip.session import Service


def interfaces_down(names: Collection[str]) -> Fault:
    """Describes interfaces that exist but are down."""
    commands = " and ".join(f"`ip link set dev {quote(name)} up`" for name in names)
    return problems.INTERFACE_DOWN.describe(interfaces=" and ".join(names), commands=commands)


def no_address(address: Address, interface: str) -> Fault:
    """Describes the fault that this host's underlay address is not on any interface."""
    return problems.ADDRESS_GONE.describe(address=address, interface=interface)


def duplicate(addresses: Collection[Address]) -> Fault:
    """Describes addresses for which the kernel detected a duplicate on another host."""
    return problems.ADDRESS_DUPLICATE.describe(addresses=" and ".join(map(str, addresses)))


def served_elsewhere(service: Service, reason: str) -> Fault:
    """Describes a service whose sockets are not in this network namespace.

    `netlink.unsupported_services` detects such services.
    """
    return Fault(
        f"the sockets of {service} are not in this network namespace: {reason}",
        "remove the service from the configuration, or run the agent in the proxy's namespace",
    )


def foreign_routes(count: int, table: int) -> Fault:
    """Describes routes that other programs added to the routing table of [announce]."""
    routes = format_count(count, "route")
    text = f"table {table} has {routes} from other programs, which may be announced too"
    return Fault(text, problems.NOT_ANNOUNCED.remedy)


def no_listener(services: Collection[Service | str]) -> Fault:
    """Describes services that have no listening socket."""
    return problems.NO_LISTENER.describe(services=abbreviate_list(list(services)))
