# SPDX-License-Identifier: BSD-2-Clause
"""Announces this host's services, and maps the members' services to local slots."""

from __future__ import annotations

from collections.abc import Mapping

from pyxdp_gossip.gossip.replication.local_log import LocalLog
from pyxdp_gossip.gossip.replication.offers import OfferExchange
from pyxdp_gossip.gossip.replication.service_map import ServiceMap, count_known
from pyxdp_gossip.gossip.replication.serving import ServingExchange
from pyxdp_gossip.gossip.replication.snapshot_client import SnapshotClient
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.state.outbox import Destination
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import Services
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_MS


class ServiceExchange:
    """Keeps each member's service translation up to date when either host changes its services."""

    def __init__(
        self,
        context: Context,
        local_log: LocalLog,
        members: MemberTable,
        snapshot_client: SnapshotClient,
        now: int,
    ) -> None:
        self._log = context.log
        self._outbox = context.outbox
        self._local_log = local_log
        self._members = members
        self._snapshot_client = snapshot_client
        self._clock = context.clock
        self._interval_min_ns = context.timing.services_ms * NS_PER_MS
        self._interval_max_ns = context.timing.services_most_ms * NS_PER_MS
        self._interval_ns = self._interval_min_ns
        self._next_at = now
        self.service_map = ServiceMap(context.local.services)
        self.offers = OfferExchange(context, self.service_map)
        self.serving = ServingExchange(context, self.service_map)
        self._log.set_services(self.service_map.ids())

    def announce(self, destination: Destination) -> None:
        """Sends this host's services to one host, or to the group if `destination` is None."""
        kind = DatagramType.LOG if destination is None else DatagramType.MEMBERSHIP
        for services in self.service_map.parts(self._outbox.capacity.services):
            self._outbox.put(destination, kind, services)

    def next_timer(self) -> int:
        """Returns when the services are next announced to the group, in ns."""
        return self._next_at

    def handle_timer(self, now: int) -> None:
        """Announces the services again, with exponential backoff, in case a datagram was lost."""
        if now >= self._next_at:
            self._next_at = self._clock.beat_in(self._interval_ns, now)
            self._interval_ns = min(2 * self._interval_ns, self._interval_max_ns)
            self.announce(None)

    def change(self, services: Mapping[int, Service], now: int) -> None:
        """Replaces and announces this host's services. Sessions of removed ones are dropped."""
        before = self.service_map.services
        if removed := [slot for slot, one in before.items() if services.get(slot) != one]:
            # The CLOSE records for the removed services are sent before the new service list,
            # because the peers need the old list to translate the records.
            self._local_log.append(self._log.drop_services(removed, now), now)
        self._local_log.flush(now)
        added = {one for slot, one in services.items() if before.get(slot) != one}
        self.service_map.change(services)
        self._log.set_services(self.service_map.ids())
        self._interval_ns = self._interval_min_ns
        self._next_at = now
        self.handle_timer(now)  # The announcement must precede any record of a new service.
        self.offers.on_services_changed(removed, now)
        self.serving.on_services_changed(removed, now)
        for member in self._members:
            self._translate(member)
            # The member's records for a service were skipped as long as this host did not have that
            # service. If such a service was just added, a new snapshot supplies its sessions.
            if member.agent_is_running and not added.isdisjoint(member.services.values()):
                self._snapshot_client.pull(member, now)

    def on_services(self, delivery: MemberDatagram, services: Services) -> None:
        """Handles one part of a member's service list."""
        member = delivery.member
        if services.generation != member.generation:
            member.generation = services.generation
            member.services = {}
        known = member.services
        if known and all(known.get(index) == one for index, one in services.entries):
            return  # This is only a repetition of the list.
        member.services = self.service_map.merge(known, services.entries)
        part = [index for index, _ in services.entries if index in member.services]
        if self._translate(member, part if known else None) and member.misses_services:
            member.misses_services = False
            self._snapshot_client.pull(member, delivery.now)

    def _translate(self, member: Member, part: list[int] | None = None) -> bool:
        """Recomputes a member's service translation, and returns whether it has changed.

        Args:
            part: the only indexes that have changed, or None to translate all services.
        """
        before, services = member.translation, member.services
        if part is None:
            member.translation = self.service_map.translate(services)
        else:
            changed = {index: services[index] for index in part}
            member.translation = self.service_map.translate(changed, before)
        member.all_services_known = count_known(member.translation) == len(services)
        self.offers.translate(member)
        self.serving.translate(member)
        return member.translation != before
