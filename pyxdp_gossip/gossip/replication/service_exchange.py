# SPDX-License-Identifier: BSD-2-Clause
"""Announces this host's services, and maps the members' services to local slots."""

from __future__ import annotations

from collections.abc import Mapping

from pyxdp_gossip.gossip.replication.local_log import LocalLog
from pyxdp_gossip.gossip.replication.offers import OfferExchange
from pyxdp_gossip.gossip.replication.pruner import ServiceRemoval
from pyxdp_gossip.gossip.replication.serving import ServingExchange
from pyxdp_gossip.gossip.replication.snapshot_client import SnapshotClient
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.state.outbox import Destination
from pyxdp_gossip.gossip.state.service_map import ServiceList, ServiceMap
from pyxdp_gossip.gossip.wire.codec import encode_message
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
        removal: ServiceRemoval,
        now: int,
    ) -> None:
        self._log = context.log
        self._outbox = context.outbox
        self._local_log = local_log
        self._members = members
        self._snapshot_client = snapshot_client
        self._removal = removal
        self._clock = context.clock
        self._interval_min_ns = context.timing.services_ms * NS_PER_MS
        self._interval_max_ns = context.timing.services_most_ms * NS_PER_MS
        self._interval_ns = self._interval_min_ns
        self._next_at = now
        self._payloads: list[bytes] = []
        self._encoded_for: tuple[int, int] | None = None  # A generation and a datagram's capacity.
        self._changed: set[int] = set()  # The hosts whose reports must be translated again.
        self.service_map = ServiceMap(context.local.services)
        self.offers = OfferExchange(context, self.service_map)
        self.serving = ServingExchange(context, self.service_map)
        self._log.set_services(self.service_map.ids())

    @property
    def is_long(self) -> bool:
        """Whether the list of services needs more than one datagram. It may need 70."""
        return len(self.service_map.services) > self._outbox.capacity.services

    def announce(self, destination: Destination) -> None:
        """Sends this host's services to one host, or to the group if `destination` is None."""
        kind = DatagramType.LOG if destination is None else DatagramType.MEMBERSHIP
        generation, capacity = self.service_map.generation, self._outbox.capacity.services
        if self._encoded_for != (generation, capacity):
            self._encoded_for = generation, capacity
            self._payloads = list(map(encode_message, self.service_map.parts(capacity)))
        for payload in self._payloads:
            self._outbox.put_payload(destination, kind, payload)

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
        if removed := [slot for slot, service in before.items() if services.get(slot) != service]:
            # The CLOSE records for the removed services are sent before the new service list,
            # because the peers need the old list to translate the records.
            self._local_log.append(self._log._close_services(removed, now), now)
            self._removal.add(removed)
        self._removal.vacate(services)
        self._local_log.flush(now)
        added = {service for slot, service in services.items() if before.get(slot) != service}
        self.service_map.change(services)
        self._log.set_services(self.service_map.ids())
        self._interval_ns = self._interval_min_ns
        self._next_at = now
        self.handle_timer(now)  # The announcement must precede any record of a new service.
        self.offers.on_services_changed(removed, now)
        self.serving.on_services_changed(removed, now)
        lists = {
            old: self.service_map.translate(part.entries for part in old.parts)
            for old in {member.services for member in self._members}
        }
        for member in self._members:
            self._set_list(member, lists[member.services])
            # The member's records for a service were skipped as long as this host did not have that
            # service. If such a service was just added, a new snapshot supplies its sessions.
            if member.agent_is_running and not added.isdisjoint(member.services.services):
                self._snapshot_client.pull(member, now)
        self.translate_reports()

    def on_services(self, delivery: MemberDatagram, services: Services) -> None:
        """Handles one part of a member's service list."""
        member, before = delivery.member, delivery.member.translation
        known = member.services if services.generation == member.generation else ServiceList()
        member.generation = services.generation
        merged = self.service_map.merge(known, services.entries)
        if merged is known is member.services:
            return  # This is only a repetition of the list.
        self._set_list(member, merged)
        if member.misses_services and member.translation != before:
            member.misses_services = False
            self._snapshot_client.pull(member, delivery.now)

    def translate_reports(self) -> None:
        """Translates the offers and reports of the members whose lists have changed.

        Call it after each burst of datagrams, which often has all parts of a long list.
        """
        while self._changed:
            if member := self._members.get(self._changed.pop()):
                self.offers.translate(member)
                self.serving.translate(member)

    def _set_list(self, member: Member, services: ServiceList) -> None:
        member.services = services
        member.translation, member.all_services_known = services.translation, services.are_all_known
        self._changed.add(member.host)
