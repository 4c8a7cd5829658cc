# SPDX-License-Identifier: BSD-2-Clause
"""Extends the gossip core with hooks that let the simulator skip the join and inspect state."""

from __future__ import annotations

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.gossip.core import GossipCore
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.state.member import Incarnation, Member
from pyxdp_gossip.gossip.state.outbox import Endpoint
from tools.sim.costs import Cpu, MeteredMembers

GENERATION = 1  # The generation of the first service list that a host announces.


class SimulatedCore(GossipCore):
    """A gossip core with unchanged behaviour and some additional hooks.

    Simulating the simultaneous join of many hosts costs more than the rest of a run. `introduce`
    and `end_join` skip the join, by putting each core in the state that it would have long after
    the join.
    """

    def introduce(self, peer: Incarnation, address: Address, endpoint: Endpoint, now: int) -> None:
        """Adds a running host without sessions as a member, with the same services as this host.

        The member's first heartbeat sets the start of its log. That heartbeat also makes the member
        fully synced, because the digests on both sides are empty and therefore equal.
        """
        service_map = self._parts.services.service_map
        parts = service_map.parts(self._outbox.capacity.services)
        services = service_map.translate(part.entries for part in parts)
        member = Member(
            host=peer.host,
            incarnation=peer.number,
            address=address,
            tunnel_port=6080,
            state=MemberState.ALIVE,
            last_received_at=now,
            salt=peer.salt,
            endpoint=endpoint,
            established=True,
            generation=GENERATION,
            services=services,
            translation=services.translation,
        )
        self._parts.members.add(member)
        self._parts.failure_detector.schedule_check(member)

    def meter(self, cpu: Cpu) -> None:
        """Charges the loops over the members to `cpu`."""
        members = self._parts.members
        members._members = MeteredMembers(members._members, cpu)

    def end_join(self) -> None:
        """Stops sending hellos to the group, and announces this host as active."""
        self._parts.join.end(synced=True)

    @property
    def joined(self) -> bool:
        """Whether this host announces itself as active."""
        return self._parts.heartbeats.joined

    @property
    def own_incarnation(self) -> Incarnation:
        """The current incarnation of this host's agent."""
        return Incarnation(self._host, self._envelope.incarnation, self._envelope.salt)

    @property
    def datagrams_waiting(self) -> int:
        """The number of datagrams in the outbox."""
        return len(self._outbox)

    @property
    def batches_missing(self) -> int:
        """The largest number of batches that this host is missing from any one member."""
        return max((len(member.batches.missing) for member in self._parts.members), default=0)
