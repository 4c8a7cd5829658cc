# SPDX-License-Identifier: BSD-2-Clause
"""Stands in for a load balancer with a BGP speaker, such as MetalLB, in the router's namespace.

It gives a Service the address in its annotation test/vip, and routes that address to the nodes with
a ready endpoint (policy Local) or to all schedulable nodes (policy Cluster). It leaves out nodes
with the label test/withdrawn. The annotation test/selector names a label that the nodes must have.

For a Service with the annotation test/bird, it puts the address into table 100 of each of those
nodes instead, for BIRD to announce. Its argument is the prefix of the nodes' network namespaces.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import httpx2
from lightkube import Client
from lightkube.resources.core_v1 import Node, Service
from lightkube.resources.discovery_v1 import EndpointSlice
from lightkube.types import PatchType

POLL_S = 0.3


def is_usable(node: Any, selector: str | None) -> bool:
    conditions, labels = node.status.conditions or (), node.metadata.labels
    is_ready = any(
        (condition.type, condition.status) == ("Ready", "True") for condition in conditions
    )
    return is_ready and "test/withdrawn" not in labels and (not selector or selector in labels)


def routes(client: Any) -> Iterator[tuple[tuple[str, bool], dict[str, str]]]:
    nodes, slices = list(client.list(Node)), list(client.list(EndpointSlice))
    for service in client.list(Service):
        name, annotations = service.metadata.name, service.metadata.annotations or {}
        if not (vip := annotations.get("test/vip")):
            continue
        if not service.status.loadBalancer.ingress:
            status = {"status": {"loadBalancer": {"ingress": [{"ip": vip}]}}}
            client.patch(Service.Status, name, status, patch_type=PatchType.MERGE)
        with_pod = {
            end.nodeName
            for endpoint_slice in slices
            if endpoint_slice.metadata.labels["kubernetes.io/service-name"] == name
            for end in endpoint_slice.endpoints or ()
            if end.conditions.ready
        }
        is_local = service.spec.externalTrafficPolicy == "Local"
        yield (vip, "test/bird" in annotations), {
            node.metadata.name: node.status.addresses[0].address
            for node in nodes
            if is_usable(node, annotations.get("test/selector"))
            and (node.metadata.name in with_pod if is_local else not node.spec.unschedulable)
        }  # fmt: skip


def main() -> None:
    client, before = Client(namespace="default"), {}
    while True:
        time.sleep(POLL_S)
        try:
            wanted = dict(routes(client))
        except httpx2.HTTPError:  # The routes stay while the API server is down.
            continue
        for (vip, by_bird), hops in wanted.items():
            earlier = before.get((vip, by_bird), {})
            if hops != earlier:
                if by_bird:
                    for node in hops.keys() ^ earlier.keys():
                        verb = "add" if node in hops else "del"
                        words = ["route", verb, "blackhole", vip, "table", "100"]
                        subprocess.run(["ip", "-n", sys.argv[1] + node, *words])
                else:
                    words = [word for hop in hops.values() for word in ("nexthop", "via", hop)]
                    subprocess.run(["ip", "route", "replace" if hops else "del", vip, *words])
                print(time.strftime("%X"), vip, *hops, flush=True)
        before = wanted


if __name__ == "__main__":
    main()
