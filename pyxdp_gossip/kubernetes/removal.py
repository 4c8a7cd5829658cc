# SPDX-License-Identifier: BSD-2-Clause
"""Decides whether a stopping agent has a successor, and whether its node may be withdrawn."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from lightkube import ApiError, AsyncClient

from pyxdp_gossip.kubernetes import labels
from pyxdp_gossip.kubernetes.desired import Backends
from pyxdp_gossip.kubernetes.mirror import NAME, NOT_FOUND, UNAUTHORIZED
from pyxdp_gossip.kubernetes.models import DaemonSet, Node


async def check(
    client: AsyncClient, node_name: str, backends: Backends | None
) -> tuple[bool, bool]:
    """Returns whether no pod will replace the node's agent, and whether to remove the label.

    A node that the DaemonSet no longer selects keeps its label if the remaining nodes cannot serve
    all Services, as after a mistake in the selector.

    Args:
        backends: the pods of the kept Services, or None if they are unknown.

    Raises:
        One of API_ERRORS: a request failed, or was forbidden.
    """
    try:
        daemon_set: Any = await client.get(DaemonSet, NAME)
        node = await client.get(Node, node_name)
    except ApiError as error:
        if error.status.code not in (UNAUTHORIZED, NOT_FOUND):
            raise
        # A 401 only shows that the pod was deleted, which makes its token invalid.
        return error.status.code == NOT_FOUND, False
    if daemon_set.metadata.deletionTimestamp:
        return True, True
    pod = daemon_set.spec.template.spec
    if selects(pod, node):
        return False, False
    announced: Any = await labels.announced_nodes(client)
    remaining = [node.metadata.name for node in announced if selects(pod, node)]
    return True, backends is not None and backends.are_served_by(remaining)


def selects(pod: Any, node: Any) -> bool:
    """Returns whether a pod's node selector and required node affinity accept a node."""
    node_labels, fields = node.metadata.labels or {}, {"metadata.name": node.metadata.name}
    affinity = pod.affinity and pod.affinity.nodeAffinity
    required = affinity and affinity.requiredDuringSchedulingIgnoredDuringExecution
    return (pod.nodeSelector or {}).items() <= node_labels.items() and (
        not required
        or any(
            _matches(term.matchExpressions, node_labels) and _matches(term.matchFields, fields)
            for term in required.nodeSelectorTerms
            if term.matchExpressions or term.matchFields
        )
    )


def _matches(requirements: Iterable[Any] | None, values: Mapping[str, str]) -> bool:
    return all(
        _holds(requirement, values.get(requirement.key)) for requirement in requirements or ()
    )


def _holds(requirement: Any, value: str | None) -> bool:
    match requirement.operator:
        case "In" | "NotIn":
            return (value in requirement.values) is (requirement.operator == "In")
        case "Exists" | "DoesNotExist":
            return (value is not None) is (requirement.operator == "Exists")
    try:
        difference = int(value or "") - int(requirement.values[0])
    except ValueError:
        return False
    return difference > 0 if requirement.operator == "Gt" else difference < 0
