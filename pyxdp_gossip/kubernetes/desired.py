# SPDX-License-Identifier: BSD-2-Clause
"""Derives the agent's services and members from API objects, without any I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from lightkube.resources import core_v1
from lightkube.resources.discovery_v1 import EndpointSlice

from pyxdp_gossip.config.service import SERVICES_MAX
from pyxdp_gossip.session import Address, Protocol, Service, format_endpoint

KEEP: Final = "pyxdp-gossip/keep"
"""The annotation that selects a Service with "true", or excludes it with "false"."""
PROTOCOLS: Final[dict[str, Protocol]] = {"TCP": "tcp", "UDP": "udp"}


def services_of(
    objects: Iterable[core_v1.Service], node: Address, *, keep_all: bool
) -> set[Service]:
    """Returns a service for each external address and port of the selected Services.

    Args:
        node: this node's address. There kube-proxy reports whether a Service has a ready local pod.
        keep_all: whether to select the LoadBalancer Services that have no annotation.
    """
    found = set()
    for one in objects:
        if one.spec is None or one.metadata is None:
            continue
        default = "true" if keep_all and one.spec.type == "LoadBalancer" else "false"
        if (one.metadata.annotations or {}).get(KEEP, default) != "true":
            continue
        check = None
        if one.spec.healthCheckNodePort:
            check = f"http://{format_endpoint(node, one.spec.healthCheckNodePort)}/healthz"
        for vip in _unicast(_external_addresses(one)):
            for port in one.spec.ports or ():
                if protocol := PROTOCOLS.get(port.protocol or "TCP"):
                    found.add(Service(vip, port.port, protocol, check=check))
    return found


def _external_addresses(service: core_v1.Service) -> Iterator[str]:
    yield from (service.spec and service.spec.externalIPs) or ()
    balancer = service.status and service.status.loadBalancer
    for ingress in (balancer and balancer.ingress) or ():
        # With the ipMode "Proxy", the load balancer sends packets to the node's address instead of
        # the ingress address, so the ingress address is not a VIP.
        if ingress.ip and ingress.ipMode != "Proxy":
            yield ingress.ip


def _unicast(texts: Iterable[str]) -> Iterator[Address]:
    """Yields the texts that are valid unicast addresses, and skips all others.

    An invalid VIP in one user's Service would otherwise block the Services of all other users.
    """
    for text in texts:
        with suppress(ValueError):
            address = ip_address(text)
            if not (address.is_multicast or address.is_unspecified):
                yield address


def within_limit(wanted: Collection[Service], present: Collection[Service]) -> list[Service]:
    """Returns at most SERVICES_MAX of the wanted services, sorted.

    If there are too many, the services that the agent already has (`present`) take precedence.
    """
    ranked = sorted(wanted, key=lambda one: (one not in present, str(one)))
    return sorted(ranked[:SERVICES_MAX], key=str)


def members_of(slices: Iterable[EndpointSlice], own: Address) -> list[Address]:
    """Returns the addresses of the other agents' pods, whether these are ready or not."""
    texts = (text for one in slices for end in one.endpoints or () for text in end.addresses)
    found = {one for one in _unicast(texts) if one.version == own.version and one != own}
    return sorted(found, key=int)
