# SPDX-License-Identifier: BSD-2-Clause
"""Ties together the resetter and the tickle scheduler."""

from __future__ import annotations

from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.reset.packets import ClientPackets
from pyxdp_gossip.agent.reset.resetter import ClientResetter
from pyxdp_gossip.agent.reset.scheduler import TickleScheduler
from pyxdp_gossip.event_records import reset_record, slot_in
from pyxdp_gossip.gossip.events import OwnerFound, ResetWanted


class Resets:
    """Resets the clients that the gossip core selects, and tickles the clients of failed hosts.

    Args:
        vrf: index of the VRF device through which clients are reached, or 0.

    Attributes:
        tickles: schedules the tickles and the requests to retransmit.

    Raises:
        HostError: the kernel refuses a raw socket.
    """

    def __init__(self, context: AgentContext, vrf: int) -> None:
        plane = context.plane
        self._services = context.services
        self._packets = ClientPackets(vrf)
        self.tickles = TickleScheduler(context.config, plane.maps, self._services, self._packets)
        self._resetter = ClientResetter(plane, self._packets)
        self._batch: list[bytes] = []
        self._done: list[bytes] = []

    def close(self) -> None:
        """Stops the senders, and closes the raw sockets."""
        self.tickles.close()
        self._packets.close()

    def on_reset_wanted(self, event: ResetWanted, now: int) -> None:
        """Resets one client.

        The clients of a failed host can number thousands, so they are batched until `flush`.
        """
        service = self._services.get(slot_in(event.record))
        if service is None or service.protocol == "udp":
            # UDP has no reset. The local server handles the client's next datagram, as it would
            # if no agent ran.
            return
        if event.is_lost:
            self._batch.append(event.record)
        elif not self._resetter.pass_to_stack(event.record, service, now):
            return
        self._done.append(reset_record(event.record, event.cause, event.host))

    def on_owner_found(self, event: OwnerFound) -> None:
        """Cancels a client's reset, because a host has its session after all."""
        self._resetter.cancel_reset(event.record)

    def flush(self) -> bytes:
        """Sends the batched resets, and returns the records of all resets since the last call."""
        if batch := b"".join(self._batch):
            self._resetter.reset_many(batch, self._services)
        done = b"".join(self._done)
        self._batch, self._done = [], []
        return done
