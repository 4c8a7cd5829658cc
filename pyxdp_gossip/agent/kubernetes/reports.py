# SPDX-License-Identifier: BSD-2-Clause
"""Publishes an agent's state in a Lease, and the reason for each skipped Service in an Event."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Final, Self

from lightkube import ApiError, AsyncClient
from lightkube.models.coordination_v1 import LeaseSpec
from lightkube.models.core_v1 import EventSource, ObjectReference
from lightkube.models.meta_v1 import ObjectMeta, OwnerReference
from lightkube.resources.coordination_v1 import Lease
from lightkube.resources.core_v1 import Event

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.kubernetes.desired import Selected
from pyxdp_gossip.agent.kubernetes.mirror import CONFLICT, NAME
from pyxdp_gossip.errors import HostError

LEASE_INTERVAL_S: Final = 10.0  # As for a kubelet's Lease. The session count lags by this time.
LEASE_DURATION_S: Final = 30
EVENT_INTERVAL_S: Final = 600.0  # The API server deletes an Event after an hour, by default.
NOT_KEPT: Final = "NotKept"


@dataclass(frozen=True, slots=True)
class Pod:
    """The identity of the agent's pod. `address` is its node's address."""

    name: str
    uid: str
    node: str
    address: Address

    @classmethod
    def from_environment(cls, variables: Mapping[str, str]) -> Self:
        """Reads the variables that the chart sets. Raises HostError if one is missing."""
        try:
            name, uid, node = (variables[name] for name in ("POD_NAME", "POD_UID", "NODE_NAME"))
            return cls(name, uid, node, ip_address(variables["NODE_IP"]))
        except (KeyError, ValueError) as error:
            raise HostError(
                "--kubernetes needs valid environment variables POD_NAME, POD_UID, NODE_NAME and "
                f"NODE_IP ({error}); install the Helm chart, which sets them"
            ) from None


class ReportWriter:
    """Writes a report when it has changed, or is due to be renewed."""

    def __init__(self, client: AsyncClient, pod: Pod) -> None:
        self._client = client
        self._pod = pod
        self._in_lease: object = None
        self._lease_at = 0.0
        self._event_at: dict[tuple[str, str], float] = {}

    async def update_lease(self, *, is_ready: bool, sessions: int, problems: Sequence[str]) -> None:
        """Writes the node's Lease. That is cheap, because few API clients watch Leases."""
        now, pod, state = time.monotonic(), self._pod, (is_ready, problems)
        if state == self._in_lease and now - self._lease_at < LEASE_INTERVAL_S:
            return
        values = {"ready": is_ready, "sessions": sessions, "problems": len(problems)}
        metadata = ObjectMeta(
            name=pod.node,
            labels={name: str(value).lower() for name, value in values.items()},
            annotations={"problems": "\n".join(problems)},
            ownerReferences=[
                OwnerReference(apiVersion="v1", kind="Pod", name=pod.name, uid=pod.uid)
            ],
        )
        spec = LeaseSpec(
            holderIdentity=pod.name,
            leaseDurationSeconds=LEASE_DURATION_S,
            renewTime=datetime.now(UTC),
        )
        await self._client.apply(
            Lease(metadata=metadata, spec=spec), field_manager=NAME, force=True
        )
        self._in_lease, self._lease_at = state, now

    async def update_events(self, skipped: Iterable[Selected]) -> None:
        """Makes sure that each skipped Service has an Event with its obstacle."""
        now = time.monotonic()
        self._event_at = {k: at for k, at in self._event_at.items() if now - at < EVENT_INTERVAL_S}
        for selection in skipped:
            if (selection.uid, selection.obstacle) not in self._event_at:
                self._event_at[selection.uid, selection.obstacle] = now
                try:
                    await self._client.create(self._event(selection))
                except ApiError as error:
                    if error.status.code != CONFLICT:
                        raise

    def _event(self, service: Selected) -> Event:
        # All nodes choose the same name, so that the Service gets one Event.
        digest = hashlib.sha256(f"{service.uid} {service.obstacle}".encode()).hexdigest()[:16]
        now = datetime.now(UTC)
        return Event(
            metadata=ObjectMeta(name=f"{service.name}.{digest}", namespace=service.namespace),
            involvedObject=ObjectReference(
                apiVersion="v1",
                kind="Service",
                namespace=service.namespace,
                name=service.name,
                uid=service.uid,
            ),
            type="Warning",
            reason=NOT_KEPT,
            message=f"pyxdp-gossip does not protect this Service: {service.obstacle}",
            source=EventSource(component=NAME, host=self._pod.node),
            firstTimestamp=now,
            lastTimestamp=now,
        )
