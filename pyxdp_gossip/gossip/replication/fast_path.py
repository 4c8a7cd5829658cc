# SPDX-License-Identifier: BSD-2-Clause
"""Applies the common datagrams in native code: a member's next batch, a heartbeat, or both.

A host receives thousands of these each second in a large POP, so Python must not handle them. All
other datagrams take the slow path through `GossipCore`. Both paths give the same result.

If several datagrams of a snapshot are read together, only the first takes the slow path.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from cryptography.exceptions import InvalidTag

from pyxdp_gossip import _native
from pyxdp_gossip._native import FastPathPeer, FollowResult
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.replication.anti_entropy import DigestComparer
from pyxdp_gossip.gossip.replication.peer_logs import PeerLogs
from pyxdp_gossip.gossip.sealing import Envelope, Opener, nonce_of
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX
from pyxdp_gossip.gossip.wire.codec import HEARTBEAT_NUMBERS, decode_snapshot, encode_message
from pyxdp_gossip.gossip.wire.header import HEADER, DatagramType
from pyxdp_gossip.gossip.wire.messages import Heartbeat, HostState, Message

Received = tuple[bytes, Sequence[Any]]
COUNTER_AT = HEADER.size - 8  # The bytes before the counter identify the sender and its key.


class FastPath:
    """Tracks which members are fully synced, and applies their datagrams in native code."""

    def __init__(
        self, context: Context, envelope: Envelope, peer_logs: PeerLogs, comparer: DigestComparer
    ) -> None:
        self._clock = context.clock
        self._counters = context.counters
        self._envelope = envelope
        self._peer_logs = peer_logs
        self._comparer = comparer
        self._members = _native.FastPathReceiver(context.log, MemberState.ALIVE, InvalidTag)
        # Maps each fast-path peer to one of its datagrams. `_members` looks peers up by datagram
        # header, so the datagram is needed to remove the peer.
        self._sample_datagrams: dict[int, bytes] = {}
        # The snapshots that the current call of `receive` has seen, by the start of their header.
        self._snapshots: dict[bytes, tuple[MemberDatagram, Opener]] = {}

    def forget_all(self) -> None:
        """Moves all members back to the slow path, as is needed after a key change."""
        self._members.clear()
        self._sample_datagrams.clear()

    def forget(self, host: int) -> None:
        """Moves one member back to the slow path."""
        sample = self._sample_datagrams.pop(host, None)
        if sample is not None:
            self._members.forget(sample)

    # ---- the slow path ----

    def update_eligibility(
        self, delivery: MemberDatagram, data: bytes, messages: list[Message]
    ) -> None:
        """Decides, after a slow-path datagram, whether the member may use the fast path next."""
        member = delivery.member
        if delivery.has_snapshot_part:
            self._snapshots[data[:COUNTER_AT]] = delivery, self._envelope.opener(delivery.header)
        if not self._is_eligible(member):
            self.forget(member.host)
            return
        beat = messages[-1] if messages else None
        if (
            delivery.header.type is DatagramType.LOG
            and isinstance(beat, Heartbeat)
            and beat.state is HostState.ACTIVE
        ):
            self.forget(member.host)
            if len(self._members) == MEMBERS_MAX:
                # The fast path's table is full. Some of its entries may belong to members that no
                # longer exist, so it is cleared and fills up again.
                self.forget_all()
            decrypt, accept = self._envelope.opener(delivery.header)
            beat_prefix = encode_message(beat)[: -HEARTBEAT_NUMBERS.size]
            self._members.add(data, FastPathPeer(member, decrypt, accept, beat_prefix))
            self._sample_datagrams[member.host] = data

    def _is_eligible(self, member: Member) -> bool:
        return (
            member.state is MemberState.ALIVE
            # This is checked each time, because a delayed JOINING heartbeat can clear the flag.
            and member.established
            and member.has_snapshot
            and member.all_services_known
            and member.generation is not None
            and not member.is_catching_up  # No batch is missing, and no snapshot is pending.
            and not (member.batches.behind or member.was_refused)
            and not self._comparer.has_mismatch(member)
        )

    # ---- the fast path ----

    def receive(
        self,
        received: Sequence[Received],
        now: int,
        slow_path: Callable[[bytes, Sequence[Any], int], None],
    ) -> None:
        """Handles datagrams in order, on the fast path where possible.

        Args:
            received: pairs of a datagram and its source.
            slow_path: handles a datagram that the fast path declines.
        """
        at, latest = 0, self._clock.limit(now)
        self._snapshots.clear()
        while at < len(received):
            if self._snapshots and self._continue_snapshot(*received[at]):
                at += 1
                continue
            run = self._members.receive(received, at, now, latest)
            at = run.end
            if run.batches:
                self._clock.observe(run.clock, now)
                self._counters.add("batches_received", run.batches)
                self._counters.add("records_applied", run.records)
            if run.follow_up is not None:
                self._handle_result(run.member, run.follow_up, now)
            elif at < len(received):
                slow_path(*received[at], now)
                at += 1

    def _continue_snapshot(self, data: bytes, source: Sequence[Any]) -> bool:
        """Applies a further datagram of a snapshot, or returns False without any effect."""
        if not (known := self._snapshots.get(data[:COUNTER_AT])):
            return False
        delivery, (decrypt, accept) = known
        member, counter = delivery.member, int.from_bytes(data[COUNTER_AT : HEADER.size])
        is_same = member.salt == delivery.header.salt and member.endpoint == source
        if not (is_same and member.agent_is_running):
            return False
        try:
            payload = decrypt(nonce_of(counter), data[HEADER.size :], data[: HEADER.size])
        except InvalidTag:
            return False
        if not (sections := decode_snapshot(payload)) or not accept(counter):
            return False
        part, records = sections
        self._peer_logs.on_snapshot_part(delivery, part)
        self._peer_logs.on_records(delivery, records)
        self._peer_logs.finish(delivery)
        return True

    def _handle_result(self, member: Member, result: FollowResult, now: int) -> None:
        if result.partial_result is not None:
            self._peer_logs.handle_unapplied(member, result.partial_result, now)
        if member.was_refused:  # Only the slow path clears this flag.
            self.forget(member.host)
        if not result.digest_matches:
            self.forget(member.host)
            self._comparer.on_mismatch(member, now)
