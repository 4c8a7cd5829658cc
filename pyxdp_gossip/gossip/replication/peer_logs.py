# SPDX-License-Identifier: BSD-2-Clause
"""Applies the members' batches and snapshots to the session tables."""

from __future__ import annotations

import errno

from pyxdp_gossip._native import ApplyResult
from pyxdp_gossip.event_records import EVENT, OPEN_KINDS, POSITION_MASK, EventRecord
from pyxdp_gossip.gossip.events import UnknownService
from pyxdp_gossip.gossip.replication.local_log import LocalLog
from pyxdp_gossip.gossip.replication.nack import NackSender
from pyxdp_gossip.gossip.replication.snapshot_client import SnapshotClient
from pyxdp_gossip.gossip.state.batch_window import Arrival
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX
from pyxdp_gossip.gossip.state.rate_limit import OncePerInterval
from pyxdp_gossip.gossip.state.service_map import build_row
from pyxdp_gossip.gossip.wire.messages import Batch, Heartbeat, Records, SnapshotPart
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

# The timestamp of all sessions in a snapshot. It is the earliest possible time, so a snapshot never
# overrides another owner's claim that has a real timestamp.
SNAPSHOT_CLOCK = 0


class PeerLogs:
    """Tracks the members' logs, and applies their records.

    A section of records has no timestamp or log position of its own. It takes both from the BATCH
    or SHARD section that precedes it in the datagram.
    """

    def __init__(
        self,
        context: Context,
        local_log: LocalLog,
        snapshot_client: SnapshotClient,
        nack_sender: NackSender,
    ) -> None:
        self._log = context.log
        self._clock = context.clock
        self._counters = context.counters
        self._emit = context.emit
        self._local_log = local_log
        self._snapshot_client = snapshot_client
        self._nack_sender = nack_sender
        self._warned = OncePerInterval(NS_PER_S, MEMBERS_MAX)

    def on_heartbeat(self, delivery: MemberDatagram, beat: Heartbeat) -> None:
        """Detects missing batches from the last batch number in a heartbeat."""
        delivery.member.position_at = delivery.now
        missed = delivery.member.batches.extend_to(beat.last_batch)
        if missed:
            self._on_gap(delivery, missed)

    def _on_gap(self, delivery: MemberDatagram, batches: int) -> None:
        self._counters.add("batches_missed", batches)
        delivery.member.is_catching_up = True
        self._nack_sender.on_gap(delivery.member, delivery.now)

    def on_batch(self, delivery: MemberDatagram, batch: Batch) -> None:
        """Starts a batch of the member's log. The records that follow belong to this batch."""
        delivery.stamp = None  # The records are skipped unless the batch turns out to be new.
        member = delivery.member
        arrival, missed = member.batches.arrive(batch.number)
        if missed:
            self._on_gap(delivery, missed)
        if arrival is Arrival.DUPLICATE:
            self._counters.add("batches_repeated")
            return
        self._counters.add("batches_received")
        if arrival is Arrival.LATE:
            self._counters.add("batches_late")
            self._nack_sender.on_late_batch(member)
        else:
            member.position_at = delivery.now
        if member.generation is None:
            self._counters.add("batches_before_services")
            return
        clock = batch.clock
        if not self._clock.observe(clock, delivery.now):
            self._counters.add("clock_refused")
            clock = self._clock.limit(delivery.now)
        delivery.stamp = (clock, batch.number)

    def on_snapshot_part(self, delivery: MemberDatagram, part: SnapshotPart) -> None:
        """Starts a part of the member's snapshot. The records that follow belong to this part."""
        delivery.stamp = None
        member = delivery.member
        # The records cannot be translated without the member's services. The part is then not
        # accepted, so it will be requested again.
        if member.generation is not None and self._snapshot_client.accept_part(
            member, part, delivery.now
        ):
            delivery.stamp = (SNAPSHOT_CLOCK, part.position)
            delivery.has_snapshot_part = True

    def on_records(self, delivery: MemberDatagram, records: Records) -> None:
        """Applies one section of records to the tables."""
        if delivery.stamp is None:
            return
        member = delivery.member
        clock, position = delivery.stamp
        try:
            result = self._log.apply(
                member.host,
                records.kind,
                records.body,
                member.translation,
                clock=clock,
                position=position & POSITION_MASK,
                now_ms=delivery.now // NS_PER_MS,
            )
        except OSError as error:
            if error.errno != errno.EBADMSG:
                raise
            self._counters.add("malformed_records")
            return
        self._counters.add("records_applied", result.applied)
        self.handle_unapplied(member, result, delivery.now)

    def add_queried_session(self, member: Member, record: EventRecord, now: int) -> None:
        """Enters a session that a socket query found, but that the owner's agent never announced.

        The table entry is treated like an entry from the owner's snapshot. Any record from the
        owner's last batch or a later batch overrides the entry.
        """
        address = record.address[: 4 if record.family == 4 else 16]
        self._log.apply(
            member.host,
            OPEN_KINDS[record.family],
            address + record.client_port.to_bytes(2, "big") + bytes(2),
            build_row(record.slot),
            clock=SNAPSHOT_CLOCK,
            position=((member.batches.highest or 0) - 1) & POSITION_MASK,
            now_ms=now // NS_PER_MS,
        )

    def handle_unapplied(self, member: Member, result: ApplyResult, now: int) -> None:
        """Counts the records that were not applied, and handles unknown services and conflicts."""
        if not (
            result.stale or result.lost or result.refused or result.unknown_service or result.rivals
        ):
            return
        for name in ("stale", "lost", "refused", "unknown_service"):
            self._counters.add(f"records_{name}", getattr(result, name))
        if result.refused:
            member.was_refused = True
        if result.unknown_service:
            member.misses_services = True
            if self._warned.allow(member.host, now):
                self._emit(UnknownService(member.host, result.unknown_service))
        if result.rivals:
            self._counters.add("rival_claims", len(result.rivals) // EVENT.size)
            self._local_log.append(result.rivals, now)

    def finish(self, delivery: MemberDatagram) -> None:
        """Updates the member's sync state after all sections of a datagram were handled."""
        member = delivery.member
        if delivery.has_snapshot_part:
            self._snapshot_client.complete_if_whole(member)
        member.is_catching_up = member.is_catching_up and (
            bool(member.batches.missing) or self._snapshot_client.is_pulling(member)
        )
