# SPDX-License-Identifier: BSD-2-Clause
"""Derives the agent's services, members and backends from API objects, without any I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import Any, Final

from pyxdp_gossip.addresses import Address, format_endpoint
from pyxdp_gossip.agent.kubernetes import models
from pyxdp_gossip.agent.kubernetes.models import EndpointSlice
from pyxdp_gossip.config.service import SERVICES_MAX
from pyxdp_gossip.session import Protocol, Service

KEEP: Final = "pyxdp-gossip/keep"
"""The annotation that selects a Service with "true", or excludes it with "false"."""
SERVICE_NAME: Final = "kubernetes.io/service-name"  # This label names a slice's Service.
PROTOCOLS: Final[dict[str, Protocol]] = {"TCP": "tcp", "UDP": "udp"}
GONE_MAX: Final = 4096  # XG_GONE_BACKENDS


@dataclass(frozen=True, slots=True)
class Selected:
    """A Service that the operator wants to be kept.

    Attributes:
        services: one for each external address and port.
        is_local: whether a node serves it only with its own pods.
        obstacle: why it cannot be kept, or "".
    """

    namespace: str
    name: str
    uid: str
    services: frozenset[Service]
    is_local: bool
    obstacle: str = ""

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


def select(objects: Iterable[models.Service], node: Address, *, keep_all: bool) -> list[Selected]:
    """Returns the selected Services.

    Args:
        node: this node's address. There kube-proxy reports whether a Service has a ready local pod.
        keep_all: whether to select the LoadBalancer Services that have no annotation.
    """
    found = []
    for resource in objects:
        if resource.spec is None:
            continue
        metadata = resource.metadata
        default = "true" if keep_all and resource.spec.type == "LoadBalancer" else "false"
        keep = (metadata.annotations or {}).get(KEEP, default).strip().lower()
        if keep == "false":
            continue
        check = None
        if resource.spec.healthCheckNodePort:
            check = f"http://{format_endpoint(node, resource.spec.healthCheckNodePort)}/healthz"
        vips = set(_unicast(_external_addresses(resource)))
        ports = [port for port in resource.spec.ports or () if port.protocol in PROTOCOLS]
        obstacle = _obstacle(resource, keep, len(vips) * len(ports))
        services = frozenset(
            Service(vip, port.port, PROTOCOLS[port.protocol], check=check)
            for vip in (() if obstacle else vips)
            for port in ports
        )
        names = metadata.namespace, metadata.name, metadata.uid
        found.append(
            Selected(*names, services, resource.spec.externalTrafficPolicy == "Local", obstacle)
        )
    return found


def _obstacle(service: Any, keep: str, count: int) -> str:
    if keep != "true":
        return f'the annotation {KEEP} must be "true" or "false"'
    if count > SERVICES_MAX:
        return (
            f"it has {count:,} combinations of address and port, and the limit is {SERVICES_MAX:,}"
        )
    is_pending = service.spec.type == "LoadBalancer" and not _ingress(service)
    if not count and not is_pending:
        return "it has no TCP or UDP port on an external address that is routed to the nodes"
    return ""


def _ingress(service: models.Service) -> list[Any]:
    balancer = service.status and service.status.loadBalancer
    return (balancer and balancer.ingress) or []


def _external_addresses(service: models.Service) -> Iterator[str]:
    yield from (service.spec and service.spec.externalIPs) or ()
    for ingress in _ingress(service):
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


def admit(
    selected: Collection[Selected], present: Collection[Service], unreachable: Mapping[Service, str]
) -> list[Selected]:
    """Sets the obstacle of each Service that cannot be kept as a whole.

    The services that the agent has keep their places. If the others do not all fit, the Services
    that are kept already come first. The smaller ones come next, so that all nodes agree, and so
    that one huge Service displaces no other.

    Args:
        present: the services that the agent has.
        unreachable: maps the services that the agent would refuse to the reason.
    """
    found = []
    kept = {service for selection in selected for service in selection.services}.intersection(
        present
    )
    for selection in sorted(
        selected,
        key=lambda selection: (
            selection.services.isdisjoint(present),
            len(selection.services),
            selection.uid,
        ),
    ):
        obstacle = selection.obstacle or min(
            filter(None, map(unreachable.get, selection.services)), default=""
        )
        if not obstacle and len(kept) + len(selection.services - kept) > SERVICES_MAX:
            obstacle = f"it would exceed the total limit of {SERVICES_MAX:,} addresses and ports"
        # A Service that has grown beyond what can be kept stays kept as far as it was.
        services = selection.services.intersection(present) if obstacle else selection.services
        kept |= services
        found.append(replace(selection, services=services, obstacle=obstacle))
    return found


def members_of(slices: Iterable[EndpointSlice], own: Address, *, serving: bool) -> list[Address]:
    """Returns the addresses of the other agents' pods: all, or only those that are `serving`."""
    ends = (end for endpoint_slice in slices for end in endpoint_slice.endpoints or ())
    texts = (
        text
        for end in ends
        if not serving or (end.conditions and end.conditions.serving)
        for text in end.addresses
    )
    found = {
        address for address in _unicast(texts) if address.version == own.version and address != own
    }
    return sorted(found, key=int)


class Backends:
    """The pods of the kept Services.

    Attributes:
        addresses: the address of each pod, whether it is ready, starting or terminating.
    """

    def __init__(self, kept: Iterable[Selected], slices: Iterable[Any]) -> None:
        by_name = {(selection.namespace, selection.name): selection for selection in kept}
        self.addresses: set[Address] = set()
        # Maps each Service with the policy Local to the nodes that have a ready pod for it.
        self._nodes: dict[Selected, set[str]] = {}
        for endpoint_slice in slices:
            name = (
                endpoint_slice.metadata.namespace,
                (endpoint_slice.metadata.labels or {}).get(SERVICE_NAME, ""),
            )
            if (service := by_name.get(name)) is None:
                continue
            ends = endpoint_slice.endpoints or ()
            self.addresses.update(_unicast(text for end in ends for text in end.addresses))
            if service.is_local:
                # An unknown condition counts as ready (discovery.k8s.io/v1, EndpointConditions).
                ready = (
                    end for end in ends if not end.conditions or end.conditions.ready is not False
                )
                self._nodes.setdefault(service, set()).update(end.nodeName for end in ready)

    def unserved_on(self, node: str) -> frozenset[Service]:
        """Returns the services for which a node would need a ready pod, and has none."""
        lacking = (
            selection.services for selection, nodes in self._nodes.items() if node not in nodes
        )
        return frozenset().union(*lacking)

    def are_served_by(self, nodes: Collection[str]) -> bool:
        """Returns whether these nodes are enough to serve all Services that have a ready pod."""
        return bool(nodes) and all(
            not ready or ready.intersection(nodes) for ready in self._nodes.values()
        )

    def gone_of(self, earlier: Sequence[Address]) -> list[Address]:
        """Returns the last GONE_MAX of the earlier addresses that no pod has any more."""
        return [address for address in earlier if address not in self.addresses][-GONE_MAX:]
