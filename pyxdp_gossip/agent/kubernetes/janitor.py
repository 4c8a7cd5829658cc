# SPDX-License-Identifier: BSD-2-Clause
"""Corrects the node labels and the Leases that are wrong because their agent is not running."""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import Any, Final

from lightkube import ApiError, AsyncClient
from lightkube.types import CascadeType, PatchType

from pyxdp_gossip.agent.kubernetes import labels
from pyxdp_gossip.agent.kubernetes.mirror import (
    API_ERRORS,
    CONFLICT,
    NAME,
    NOT_FOUND,
    Mirror,
    describe,
    list_objects,
    retry_after_s,
    status_of,
)
from pyxdp_gossip.agent.kubernetes.models import DaemonSet, Job, Lease, Node
from pyxdp_gossip.agent.log.adapter import Logger

STEP_S: Final = 1.0
# How long `uninstall` waits for the agents' pods to end. The wait is limited, because a pod on a
# node that is down never ends.
PODS_TIMEOUT_S: Final = 60.0


async def run(client: AsyncClient, log: Logger) -> None:
    """Does the janitor's two jobs until it is cancelled."""
    async with asyncio.TaskGroup() as group:
        group.create_task(remove_stale_labels(client, log))
        group.create_task(expire_leases(client, log))


async def remove_stale_labels(client: AsyncClient, log: Logger) -> None:
    """Removes a node's label as soon as its kubelet reports a reboot, if another node is announced.

    The kubelet reports the reboot before it starts any pod, so the label is gone before the node's
    BGP speaker can announce anything.
    """
    changed = asyncio.Event()
    nodes = Mirror(client, Node, changed.set, log, labels=labels.LABELLED)
    async with asyncio.TaskGroup() as group:
        group.create_task(nodes.run())
        while await changed.wait():
            changed.clear()
            if not any(map(labels.is_announced, nodes.all)):
                continue
            try:
                for node in filter(labels.is_stale, nodes.all):
                    await _remove_label(client, node, log)
            except API_ERRORS as error:
                await _pause_after(error, log)
                changed.set()


async def expire_leases(client: AsyncClient, log: Logger) -> None:
    """Marks each Lease as not ready that its agent has not renewed in time.

    The age is measured here, from the last change, because the nodes' clocks may differ.
    """
    leases: Mirror[Any] = Mirror(client, Lease, lambda: None, log, labels={"ready": "true"})
    seen_at: dict[str, float] = {}  # by resource version
    async with asyncio.TaskGroup() as group:
        group.create_task(leases.run())
        while True:
            await asyncio.sleep(STEP_S)
            now = time.monotonic()
            by_version = {lease.metadata.resourceVersion: lease for lease in leases.all}
            seen_at = {version: seen_at.get(version, now) for version in by_version}
            for version, lease in by_version.items():
                duration_s = lease.spec and lease.spec.leaseDurationSeconds
                if duration_s and now - seen_at[version] > duration_s:
                    await _expire(client, lease.metadata, log)


async def _expire(client: AsyncClient, lease: Any, log: Logger) -> None:
    metadata = {
        "resourceVersion": lease.resourceVersion,
        "labels": {"ready": "false", "problems": "1"},
        "annotations": {"problems": "the agent has stopped renewing its Lease"},
    }
    try:
        await client.patch(Lease, lease.name, {"metadata": metadata}, patch_type=PatchType.MERGE)
    except API_ERRORS as error:
        if status_of(error) not in (CONFLICT, NOT_FOUND):
            await _pause_after(error, log)


async def _pause_after(error: Exception, log: Logger) -> None:
    log.warning("Kubernetes step failed", reason=describe(error))
    await asyncio.sleep(max(STEP_S, retry_after_s(error)))


async def is_created_by_helm(client: AsyncClient, job: str) -> bool:
    """Returns whether Helm has created a Job, rather than a tool that applies Helm's output."""
    found: Any = await client.get(Job, job)
    return any("helm" in entry.manager.lower() for entry in found.metadata.managedFields or ())


async def uninstall(client: AsyncClient, log: Logger) -> None:
    """Deletes the DaemonSet while its pods still have their permissions, and removes all labels."""
    try:
        await client.delete(DaemonSet, NAME, cascade=CascadeType.FOREGROUND)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PODS_TIMEOUT_S):
                while await client.get(DaemonSet, NAME):
                    await asyncio.sleep(STEP_S)
    except ApiError as error:
        if error.status.code != NOT_FOUND:
            raise
    while nodes := (await list_objects(client, Node, labels=labels.LABELLED))[0]:
        for node in nodes:
            await _remove_label(client, node, log)


async def _remove_label(client: AsyncClient, node: Any, log: Logger) -> None:
    try:
        await labels.set_label(client, node, False)
    except ApiError as error:
        # A deleted node needs no retry. After a conflict, the caller receives the changed node and
        # tries again.
        if error.status.code not in (CONFLICT, NOT_FOUND):
            raise
    else:
        log.info("node label", is_set=False, node=node.metadata.name)
