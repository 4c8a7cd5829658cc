# SPDX-License-Identifier: BSD-2-Clause
"""Declares the API objects that this package reads, with only the fields that it uses.

lightkube's models enforce the whole OpenAPI schema, but the API server does not. For example, it
serves a Service's condition with a null `lastTransitionTime`. A field that is not declared here is
not decoded, so it cannot make its object unreadable.
"""

# ruff: noqa: N815 # The fields have the names that the API documents.

from __future__ import annotations

from lightkube.core.resource import (
    GlobalResource,
    NamespacedResourceG,
    api_info,
)
from lightkube.models.core_v1 import NodeSelector
from lightkube.resources import apps_v1, batch_v1, coordination_v1, core_v1, discovery_v1
from msgspec import Struct, field


class Identity(Struct):
    name: str = ""
    namespace: str = ""
    uid: str = ""
    resourceVersion: str = ""


class Metadata(Identity):
    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None
    deletionTimestamp: str | None = None


class ApiObject(Struct):
    metadata: Metadata = field(default_factory=Metadata)


class ServicePort(Struct):
    port: int
    protocol: str = "TCP"


class ServiceSpec(Struct):
    type: str = ""
    ports: list[ServicePort] | None = None
    externalIPs: list[str] | None = None
    externalTrafficPolicy: str = ""
    healthCheckNodePort: int = 0


class Ingress(Struct):
    ip: str = ""
    ipMode: str = ""


class LoadBalancerStatus(Struct):
    ingress: list[Ingress] | None = None


class ServiceStatus(Struct):
    loadBalancer: LoadBalancerStatus | None = None


class Service(NamespacedResourceG, ApiObject):
    _api_info = api_info(core_v1.Service)
    spec: ServiceSpec | None = None
    status: ServiceStatus | None = None


class EndpointConditions(Struct):
    ready: bool | None = None
    serving: bool | None = None


class Endpoint(Struct):
    addresses: list[str]
    conditions: EndpointConditions | None = None
    nodeName: str = ""


class EndpointSlice(NamespacedResourceG, ApiObject):
    _api_info = api_info(discovery_v1.EndpointSlice)
    endpoints: list[Endpoint] | None = None


class Pod(NamespacedResourceG, ApiObject):
    _api_info = api_info(core_v1.Pod)


class Secret(NamespacedResourceG, ApiObject):
    _api_info = api_info(core_v1.Secret)
    data: dict[str, str] | None = None


class Taint(Struct):
    key: str
    effect: str
    value: str = ""


class NodeSpec(Struct):
    taints: list[Taint] | None = None


class NodeCondition(Struct):
    type: str
    status: str


class NodeInfo(Struct):
    bootID: str = ""


class NodeStatus(Struct):
    conditions: list[NodeCondition] | None = None
    nodeInfo: NodeInfo | None = None


class NodeMetadata(GlobalResource, ApiObject):
    """A Node without its spec and status, for a reply that is not used."""

    _api_info = api_info(core_v1.Node)


class Node(NodeMetadata):
    spec: NodeSpec | None = None
    status: NodeStatus | None = None


class LeaseSpec(Struct):
    leaseDurationSeconds: int = 0


class Lease(NamespacedResourceG, ApiObject):
    _api_info = api_info(coordination_v1.Lease)
    spec: LeaseSpec | None = None


class NodeAffinity(Struct):
    requiredDuringSchedulingIgnoredDuringExecution: NodeSelector | None = None


class Affinity(Struct):
    nodeAffinity: NodeAffinity | None = None


class Toleration(Struct):
    key: str = ""
    operator: str = "Equal"
    value: str = ""
    effect: str = ""


class PodSpec(Struct):
    nodeSelector: dict[str, str] | None = None
    affinity: Affinity | None = None
    tolerations: list[Toleration] | None = None


class PodTemplate(Struct):
    spec: PodSpec


class DaemonSetSpec(Struct):
    template: PodTemplate


class DaemonSet(NamespacedResourceG, ApiObject, kw_only=True):
    _api_info = api_info(apps_v1.DaemonSet)
    spec: DaemonSetSpec


class ManagedFields(Struct):
    manager: str = ""


class JobMetadata(Struct):
    managedFields: list[ManagedFields] | None = None


class Job(NamespacedResourceG, Struct):
    _api_info = api_info(batch_v1.Job)
    metadata: JobMetadata
