# SPDX-License-Identifier: BSD-2-Clause
"""Hands a client whose session no other host has to the local stack, as if no agent ran.

The stack normally resets the client. But the firewall may drop the segment, and a NAT rule may lead
it to a socket that the XDP program could not find, for example after `conntrack -F`. The agent
cannot foresee that, so it never sends the reset itself.
"""

from __future__ import annotations

from collections.abc import Mapping

from pyxdp_gossip.agent.reset.packets import ClientPackets, replayed_segment, tcp_rows
from pyxdp_gossip.dataplane.dataplane import Dataplane
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import EventRecord, each_record, slot_in
from pyxdp_gossip.session import Service


class ClientResetter:
    """Resets the clients for whose sessions this agent has found no owner."""

    def __init__(self, plane: Dataplane, packets: ClientPackets) -> None:
        self._plane = plane
        self._packets = packets

    def pass_to_stack(self, record: bytes, service: Service, now: int) -> bool:
        """Passes a client's next segments to the stack, and replays its last flooded one.

        Args:
            record: the struct xg_event of a recent segment of the client.

        Returns:
            False if the segment could not be replayed, because the interface is gone.
        """
        miss, clients = EventRecord.unpack(record), self._plane.maps.lost_clients
        seq, ack = clients.last_numbers(miss.family, miss.key) or (miss.seq, miss.ack)
        clients.pass_to_stack(miss.family, miss.key, seq, now)
        try:
            self._plane.queries.replay(
                replayed_segment(service, miss.client, miss.client_port, seq, ack)
            )
        except HostError:
            return False
        return True

    def reset_many(self, records: bytes, services: Mapping[int, Service]) -> None:
        """Sends resets to many clients of a failed host, given their struct xg_event records.

        These clients arrive at a host without an agent. The table shows that their sessions were on
        the failed host, so no other stack could serve them.
        """
        slots = [slot_in(record) for record in each_record(records)]
        self._packets.reset_known(records, tcp_rows({slot: services[slot] for slot in set(slots)}))
        for slot in slots:
            self._plane.maps.outcomes.count_agent_reset(slot)

    def cancel_reset(self, record: bytes) -> None:
        """Cancels the reset for one struct xg_event, because a host has the session after all."""
        miss = EventRecord.unpack(record)
        self._plane.maps.lost_clients.cancel_reset(miss.family, miss.key)
