# SPDX-License-Identifier: BSD-2-Clause
"""Defines the node label that a BGP speaker selects, and when it is set and removed.

The label means that the XDP program on the node can forward strays. The program outlives the agent,
so the label stays while the agent restarts. The program does not outlive a reboot, so an annotation
records the boot for which the label was set.

A node without an agent serves its clients as if there were no pyxdp-gossip, but a VIP without a
node serves none. So the last labels are removed only by a drain or an uninstallation.
"""

from __future__ import annotations

from typing import Any, Final

from lightkube import AsyncClient
from lightkube.operators import exists
from lightkube.types import PatchType

from pyxdp_gossip.agent.kubernetes.mirror import list_objects
from pyxdp_gossip.agent.kubernetes.models import Node, NodeMetadata

READY: Final = "pyxdp-gossip/ready"
BOOT: Final = "pyxdp-gossip/boot-id"
LABELLED: Final[Any] = {READY: exists()}


def has_label(node: Node) -> bool:
    """Returns whether the node has the label, be it stale or not."""
    return READY in (node.metadata.labels or {})


def is_stale(node: Node) -> bool:
    """Returns whether the node has a label from before its last reboot."""
    annotations = node.metadata.annotations or {}
    return has_label(node) and annotations.get(BOOT) != _boot_id(node)


def is_announced(node: Node) -> bool:
    """Returns whether the node is up, and has the label of its present boot."""
    conditions = (node.status and node.status.conditions) or ()
    is_up = any((condition.type, condition.status) == ("Ready", "True") for condition in conditions)
    return is_up and has_label(node) and not is_stale(node)


async def announced_nodes(client: AsyncClient) -> list[Node]:
    """Lists the nodes for which `is_announced` holds."""
    nodes, _ = await list_objects(client, Node, labels=LABELLED)
    return [node for node in nodes if isinstance(node, Node) and is_announced(node)]


async def set_label(client: AsyncClient, node: Node, is_set: bool) -> None:
    """Sets or removes the label. The request fails if the node has changed since it was read."""
    metadata: dict[str, Any] = {
        "resourceVersion": node.metadata.resourceVersion,
        "labels": {READY: "true" if is_set else None},
        "annotations": {BOOT: _boot_id(node) if is_set else None},
    }
    name = node.metadata.name
    await client.patch(NodeMetadata, name, {"metadata": metadata}, patch_type=PatchType.MERGE)


def _boot_id(node: Node) -> str:
    info = node.status and node.status.nodeInfo
    return info.bootID if info else ""
