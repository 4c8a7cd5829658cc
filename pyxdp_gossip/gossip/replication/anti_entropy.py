# SPDX-License-Identifier: BSD-2-Clause
"""Compares each member's digest with the local tables, and repairs the buckets that differ.

A digest hashes a host's open sessions into buckets, and has one 64-bit sum per bucket. Each
heartbeat carries the total of these sums. If the total differs from the receiver's, the receiver
requests the individual sums, and then pulls the sessions of the buckets that differ.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field

from pyxdp_gossip.gossip.replication.local_log import LocalLog
from pyxdp_gossip.gossip.replication.pruner import Pruner
from pyxdp_gossip.gossip.replication.snapshot_client import SnapshotClient
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import DigestBuckets, DigestRequest, Heartbeat
from pyxdp_gossip.units import NS_PER_MS

# The number of heartbeats with a differing digest after which a repair starts. A single mismatch
# may only mean that a batch is in flight.
MISMATCHES_MIN = 2
BACKOFF_STEPS = 6  # The delay between two digest requests doubles at most this many times.
PARTS_WAIT_NS = 20 * NS_PER_MS  # The time to wait for the remaining datagrams of a digest.
_SUM_BYTES = 8


@dataclass(slots=True)
class DigestMismatch:
    """The repair state of a member whose digest differs from the local tables."""

    beats: int = 0
    request_at: int = 0
    requests: int = 0
    # When to request the sessions of the differing buckets, or None until the member's bucket sums
    # begin to arrive.
    pull_at: int | None = None
    bitmap: bytearray = field(default_factory=bytearray)


class DigestComparer:
    """Detects mismatches in heartbeats, requests the sums, and pulls the buckets that differ."""

    def __init__(
        self,
        context: Context,
        members: MemberTable,
        snapshot_client: SnapshotClient,
        pruner: Pruner,
    ) -> None:
        self._log = context.log
        self._outbox = context.outbox
        self._counters = context.counters
        self._members = members
        self._snapshot_client = snapshot_client
        self._pruner = pruner
        self._retry_ns = context.timing.digest_retry_ms * NS_PER_MS
        self._mismatches: dict[int, DigestMismatch] = {}

    def _is_comparable(self, member: Member, position: int) -> bool:
        batches = member.batches
        if (
            batches.highest != position
            or batches.missing
            or self._snapshot_client.is_pulling(member)
        ):
            return False
        return member.generation is not None and member.all_services_known

    def on_heartbeat(self, delivery: MemberDatagram, beat: Heartbeat) -> None:
        """Compares the digest in a heartbeat with the local tables.

        A match shows that all of the member's sessions are known. A mismatch starts the repair.
        """
        member, now = delivery.member, delivery.now
        if (
            member.batches.behind
            and not member.all_services_known
            and not self._snapshot_client.is_pulling(member)
        ):
            # The digests cannot be compared if this host lacks some of the member's services, so
            # the whole snapshot is requested again.
            self._request_repair(
                self._mismatches.setdefault(member.host, DigestMismatch()), member, now
            )
            return
        if not self._is_comparable(member, beat.last_batch):
            return
        if self._log.digest(member.host) == (beat.digest, beat.sessions):
            self._mismatches.pop(member.host, None)
            self._pruner.cancel(member)
            member.batches.behind = member.was_refused = False
            if not member.has_snapshot:
                self._members.complete(member)
            return
        self.on_mismatch(member, now)

    def has_mismatch(self, member: Member) -> bool:
        """Returns whether the member's latest digest differed from the local tables."""
        return member.host in self._mismatches

    def on_mismatch(self, member: Member, now: int) -> None:
        """Counts a digest mismatch, and starts the repair unless the mismatch may be transient."""
        mismatch = self._mismatches.setdefault(member.host, DigestMismatch())
        mismatch.beats += 1
        if mismatch.beats >= MISMATCHES_MIN or member.batches.behind or not member.has_snapshot:
            self._request_repair(mismatch, member, now)

    def _request_repair(self, mismatch: DigestMismatch, member: Member, now: int) -> None:
        if (
            now < mismatch.request_at
            or mismatch.pull_at is not None
            or self._pruner.is_pending(member)
        ):
            return
        mismatch.request_at = now + (self._retry_ns << min(mismatch.requests, BACKOFF_STEPS))
        mismatch.requests += 1
        self._counters.add("digests_differ")
        if member.all_services_known:
            self._outbox.put(member.endpoint, DatagramType.MEMBERSHIP, DigestRequest())
        else:
            member.batches.behind = False
            self._snapshot_client.pull(member, now)

    def on_digest_buckets(self, delivery: MemberDatagram, sums: DigestBuckets) -> None:
        """Compares one part of a member's digest, and marks the buckets that differ."""
        member = delivery.member
        mismatch = self._mismatches.get(member.host)
        if mismatch is None or not self._is_comparable(member, sums.position):
            return
        if self._pruner.is_pending(member):
            return  # Another host has requested these sums.
        ours = self._log.digest_sums(member.host)
        if len(ours) != sums.buckets * _SUM_BYTES:
            return  # The sender runs another version, whose digests have a different size.
        if not mismatch.bitmap:
            mismatch.bitmap = bytearray((sums.buckets + 7) // 8)
        values = struct.unpack_from(f"={len(sums.sums)}Q", ours, sums.first * _SUM_BYTES)
        for bucket, (our, their) in enumerate(zip(values, sums.sums, strict=True), sums.first):
            if our != their:
                mismatch.bitmap[bucket >> 3] |= 1 << (bucket & 7)
        is_last = sums.first + len(sums.sums) == sums.buckets
        mismatch.pull_at = delivery.now if is_last else delivery.now + PARTS_WAIT_NS

    def next_timer(self) -> int | None:
        """Returns when the next buckets are to be pulled, in ns."""
        times = (row.pull_at for row in self._mismatches.values() if row.pull_at is not None)
        return min(times, default=None)

    def handle_timer(self, now: int) -> None:
        """Pulls the buckets that differ."""
        for host, mismatch in list(self._mismatches.items()):
            member = self._members.get(host)
            if member is None or not member.state.active:
                del self._mismatches[host]
            elif mismatch.pull_at is not None and now >= mismatch.pull_at:
                mismatch.pull_at = None
                bitmap, mismatch.bitmap = bytes(mismatch.bitmap), bytearray()
                if (
                    any(bitmap)
                    and member.agent_is_running
                    and not self._snapshot_client.is_pulling(member)
                ):
                    self._counters.add("buckets_pulled", sum(byte.bit_count() for byte in bitmap))
                    self._snapshot_client.pull_buckets(member, bitmap)


class DigestServer:
    """Multicasts this host's digest buckets on request. One reply serves all pending requests."""

    def __init__(self, context: Context, local_log: LocalLog) -> None:
        self._log = context.log
        self._host = context.local.host
        self._outbox = context.outbox
        self._local_log = local_log
        self._interval_ns = context.timing.sums_interval_ms * NS_PER_MS
        self._is_requested = False
        self._next_at = 0

    def on_digest_request(self, _delivery: MemberDatagram, _request: DigestRequest) -> None:
        """Schedules a reply to a member's digest request."""
        self._is_requested = True

    def next_timer(self) -> int | None:
        """Returns when the digest buckets are to be sent, in ns."""
        return self._next_at if self._is_requested else None

    def handle_timer(self, now: int) -> None:
        """Flushes the local log, and sends the digest buckets with the last batch's number."""
        if not self._is_requested or now < self._next_at:
            return
        self._is_requested = False
        self._next_at = now + self._interval_ns
        self._local_log.flush(now)
        sums = self._log.digest_sums(self._host)
        values = struct.unpack(f"={len(sums) // _SUM_BYTES}Q", sums)
        step = self._outbox.capacity.sums
        for first in range(0, len(values), step):
            part = DigestBuckets(
                self._local_log.last_batch, first, len(values), values[first : first + step]
            )
            self._outbox.put(None, DatagramType.SNAPSHOT, part)
