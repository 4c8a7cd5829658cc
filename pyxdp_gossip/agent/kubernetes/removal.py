# SPDX-License-Identifier: BSD-2-Clause
"""Decides whether a stopping agent has a successor, and whether its node may be withdrawn."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from lightkube import ApiError, AsyncClient

from pyxdp_gossip.agent.kubernetes import labels
from pyxdp_gossip.agent.kubernetes.desired import Backends
from pyxdp_gossip.agent.kubernetes.mirror import FORBIDDEN, NAME, NOT_FOUND, UNAUTHORIZED
from pyxdp_gossip.agent.kubernetes.models import DaemonSet, Node, Pod, PodSpec, Taint, Toleration

# These taints do not end the succession of agents. The DaemonSet controller tolerates them itself,
# network-unavailable because the pod has hostNetwork (AddOrUpdateDaemonPodTolerations() in
# pkg/controller/daemon/util). It tolerates the first two only with NoExecute, so on such a node
# the successor starts as soon as the node is ready again.
CONDITION_TAINTS: Final = frozenset(
    f"node.kubernetes.io/{name}"
    for name in (
        "not-ready",
        "unreachable",
        "disk-pressure",
        "memory-pressure",
        "pid-pressure",
        "unschedulable",
        "network-unavailable",
    )
)


async def restarts_in_place(client: AsyncClient, pod_name: str) -> bool:
    """Returns whether the pod is known to stay, so that the kubelet starts its container again.

    That happens after a failed liveness probe, even if a NoSchedule taint excludes new pods.
    """
    try:
        return not (await client.get(Pod, pod_name)).metadata.deletionTimestamp
    except ApiError as error:
        if error.status.code not in (UNAUTHORIZED, FORBIDDEN, NOT_FOUND):
            raise
        return False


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


def selects(pod: PodSpec, node: Node) -> bool:
    """Returns whether a DaemonSet creates a pod on a node that has none.

    Source: `shouldRun` of NodeShouldRunDaemonPod() in pkg/controller/daemon.
    """
    return _accepts(pod, node) and all(
        any(_tolerates(toleration, taint) for toleration in pod.tolerations or ())
        for taint in (node.spec and node.spec.taints) or ()
        if taint.effect in ("NoSchedule", "NoExecute") and taint.key not in CONDITION_TAINTS
    )


def _tolerates(toleration: Toleration, taint: Taint) -> bool:
    operator = "In" if toleration.operator == "Equal" else toleration.operator
    return (
        toleration.key in ("", taint.key)
        and toleration.effect in ("", taint.effect)
        and _holds(operator, [toleration.value], taint.value)
    )


def _accepts(pod: Any, node: Node) -> bool:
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
        _holds(requirement.operator, requirement.values, values.get(requirement.key))
        for requirement in requirements or ()
    )


def _holds(operator: str, operands: Sequence[str], value: str | None) -> bool:
    match operator:
        case "In" | "NotIn":
            return (value in operands) is (operator == "In")
        case "Exists" | "DoesNotExist":
            return (value is not None) is (operator == "Exists")
    try:
        difference = int(value or "") - int(operands[0])
    except ValueError:
        return False
    return difference > 0 if operator == "Gt" else difference < 0
