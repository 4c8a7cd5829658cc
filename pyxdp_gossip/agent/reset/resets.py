# SPDX-License-Identifier: BSD-2-Clause
"""Carries out the resets that the gossip core orders.

A client whose session no other host has is handed to the local stack, as if no agent ran. The stack
normally resets the client. But the firewall may drop the segment, and a NAT rule may lead it to a
socket that the XDP program could not find, for example after `conntrack -F`. The agent cannot
foresee that, so it sends a reset itself only if the session is known to have been on a failed host.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from pyxdp_gossip._native import HEARTBEAT_LIMIT_NS, HOLD, RESET
from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.reset.packets import ClientPackets, injected_segment, tcp_rows
from pyxdp_gossip.agent.reset.scheduler import TickleScheduler
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import EventRecord, each_record, reset_record, slot_in
from pyxdp_gossip.gossip.events import MemberState, OwnerFound, ResetWanted
from pyxdp_gossip.session import Service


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
        self._dataplane = dataplane = context.dataplane
        self._services = context.services
        self._packets = ClientPackets(vrf)
        self.tickles = TickleScheduler(
            context.config, dataplane.maps, self._services, self._packets
        )
        self._batch: list[bytes] = []
        self._done: list[bytes] = []

    def close(self) -> None:
        """Stops the senders, and closes the raw sockets."""
        self.tickles.close()
        self._packets.close()

    def leave_to_peers(self, members: Mapping[int, MemberState], now: int) -> None:
        """Lets another agent reset the clients of dead hosts, because this one is about to exit.

        The XDP program would otherwise hold those clients for another grace period, in case this
        agent is only busy. Without a policy and a heartbeat, it marks their floods for the peers.
        """
        owners = self._dataplane.owners
        for host, state in members.items():
            _, flags, _ = owners.state(host)
            if not state.active and flags & (HOLD | RESET):
                owners.set_fate(host, 0)
                self._dataplane.maps.heartbeat(now - HEARTBEAT_LIMIT_NS)

    def on_reset_wanted(self, event: ResetWanted, local_vips: Container[Address], now: int) -> None:
        """Resets one client.

        The clients of a failed host can number thousands, so they are batched until `flush`.
        So is another host's client whose VIP is not local, because this stack would not reply.
        """
        service = self._services.get(slot_in(event.record))
        if service is None or service.protocol == "udp":
            # UDP has no reset. The local server handles the client's next datagram, as it would
            # if no agent ran.
            return
        if event.is_lost or not (event.arrives_locally or service.vip in local_vips):
            self._batch.append(event.record)
        elif not self._pass_to_stack(event.record, service, now):
            return
        self._done.append(reset_record(event.record, event.cause, event.host))

    def on_owner_found(self, event: OwnerFound) -> None:
        """Cancels a client's reset, because a host has its session after all."""
        miss = EventRecord.unpack(event.record)
        self._dataplane.maps.lost_clients.cancel_reset(miss.family, miss.key)

    def flush(self) -> bytes:
        """Sends the batched resets, and returns the records of all resets since the last call."""
        if batch := b"".join(self._batch):
            self._reset_many(batch)
        done = b"".join(self._done)
        self._batch, self._done = [], []
        return done

    def _pass_to_stack(self, record: bytes, service: Service, now: int) -> bool:
        """Passes a client's next segments to the stack, and injects its last flooded one.

        Args:
            record: the struct xg_event of a recent segment of the client.

        Returns:
            False if the segment could not be injected, because the interface is gone.
        """
        miss, clients = EventRecord.unpack(record), self._dataplane.maps.lost_clients
        seq, ack = clients.last_numbers(miss.family, miss.key) or (miss.seq, miss.ack)
        clients.pass_to_stack(miss.family, miss.key, seq, now)
        try:
            self._dataplane.queries.inject(
                injected_segment(service, miss.client, miss.client_port, seq, ack)
            )
        except HostError:
            return False
        return True

    def _reset_many(self, records: bytes) -> None:
        """Sends resets to clients that arrive at another host, given their struct xg_event records.

        Their sessions were on a failed host, or all hosts have denied them, so no stack could serve
        them.
        """
        slots = [slot_in(record) for record in each_record(records)]
        services = {slot: self._services[slot] for slot in set(slots)}
        self._packets.reset_known(records, tcp_rows(services))
        for slot in slots:
            self._dataplane.maps.outcomes.count_agent_reset(slot)
