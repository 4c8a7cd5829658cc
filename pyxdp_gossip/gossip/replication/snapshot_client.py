# SPDX-License-Identifier: BSD-2-Clause
"""Pulls a member's sessions: its whole snapshot, or only the digest buckets that differ.

A timeout may only mean that one of the two agents is slow. So it never voids a reply: a retry has
the same request number, and the datagrams of an abandoned request are still accepted.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

from pyxdp_gossip.event_records import RECORD_BYTES
from pyxdp_gossip.gossip.replication.pruner import Pruner
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.state.outbox import Destination
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import PullBuckets, SnapshotEnd, SnapshotPart
from pyxdp_gossip.units import NS_PER_MS

# The maximum number of datagrams in one snapshot. That many datagrams hold 1.3 GB of records, which
# is more than the snapshot of the largest possible table needs.
SNAPSHOT_DATAGRAMS_MAX = 1 << 20
RETRY_STEPS_MAX = 10  # The retry delay grows linearly, up to this multiple of the first delay.
# The maximum number of snapshot datagrams that are requested but not yet received. That many
# datagrams fill a third of the socket's receive buffer, and take 0.2 s to read.
IN_FLIGHT_MAX = 2048
# This many snapshots of any size are requested together, because a sender paces its datagrams to
# less than half of what a receiver can read.
STREAMS_MIN = 2
# After the SHARD_END has arrived, this is the time to wait for reordered datagrams of the snapshot.
REORDER_WAIT_NS = 20 * NS_PER_MS
ROOM_POLL_NS = 20 * NS_PER_MS  # While a table grows, the next request is tried this often.


@dataclass(slots=True)
class SnapshotRequest:
    """The state of a pending request for one member's snapshot.

    Attributes:
        expected: the estimated number of datagrams.
        bitmap: the requested buckets. It is empty if the whole snapshot was requested.
        tries: how many times the snapshot was requested.
        position: the number of the member's last batch whose changes the snapshot includes.
        numbers: the numbers of the datagrams that have arrived.
        count: the total number of datagrams, or None until the SHARD_END has arrived.
    """

    member: Member
    bitmap: bytes = b""
    request: int = 0
    retry_at: int = 0
    expected: int = 0
    tries: int = 0
    position: int = 0
    numbers: set[int] = field(default_factory=set)
    count: int | None = None


class Requester(Protocol):
    """Sends the HELLO that requests a snapshot. `membership.hello.HelloSender` implements it."""

    def next_request(self) -> int: ...

    def send_request(
        self, destination: Destination, request: int, now: int, *, pull: bool
    ) -> None: ...


class SnapshotClient:
    """Requests snapshots, with at most one pending request per member.

    The requests are staggered, because datagrams are lost if they arrive faster than they are read.
    They also wait until the tables have room, because a snapshot fills one faster than it can grow.

    Attributes:
        first_at: when the first snapshot request was queued, in ns, or None if there was none yet.
    """

    def __init__(
        self, context: Context, members: MemberTable, hellos: Requester, pruner: Pruner, now: int
    ) -> None:
        self._pruner = pruner
        self._services = len(context.local.services)
        self._outbox = context.outbox
        self._counters = context.counters
        self._make_room = context.make_room
        self._held_until = 0
        self._members = members
        self._hellos = hellos
        self._retry_ns = context.timing.pull_retry_ms * NS_PER_MS
        self._pulls: dict[int, SnapshotRequest] = {}
        self._waiting: dict[int, SnapshotRequest] = {}  # The queued requests, in order.
        self._abandoned: dict[int, SnapshotRequest] = {}
        self._checked_at = now  # When `handle_timer` last looked for timeouts.
        # When the last datagram of any snapshot arrived. It starts as the core's start time.
        self._last_received_at = now
        self.first_at: int | None = None

    # ---- requests ----

    def pull(self, member: Member, now: int) -> None:
        """Queues a request for a member's snapshot. It replaces any earlier request."""
        if self.first_at is None:
            self.first_at = now
        self._queue(SnapshotRequest(member))

    def pull_buckets(self, member: Member, bitmap: bytes) -> None:
        """Queues a request for a member's sessions in the buckets that are set in `bitmap`."""
        self._queue(SnapshotRequest(member, bitmap))

    def _queue(self, pull: SnapshotRequest) -> None:
        host = pull.member.host
        self._pulls.pop(host, None)
        self._abandoned.pop(host, None)
        self._waiting[host] = pull
        pull.member.is_catching_up = True

    def is_pulling(self, member: Member) -> bool:
        """Returns whether a request to the member is in flight or queued."""
        return member.host in self._pulls or member.host in self._waiting

    def _next_waiting(self, in_flight: int) -> SnapshotRequest | None:
        """Returns the first queued request to a running agent, if it may be sent now."""
        for pull in self._waiting.values():
            if pull.member.agent_is_running:
                is_idle = not in_flight or len(self._pulls) < STREAMS_MIN
                return pull if is_idle or in_flight + self._size(pull) <= IN_FLIGHT_MAX else None
        return None

    def _in_flight(self) -> int:
        """Estimates the number of snapshot datagrams that are requested but not yet received.

        A member is left out if it has let its request time out, or if its agent is not running.
        """
        return sum(
            max(0, pull.expected - len(pull.numbers))
            for pull in self._pulls.values()
            if (pull.tries == 1 or pull.numbers) and pull.member.agent_is_running
        )

    def _size(self, pull: SnapshotRequest) -> int:
        """Estimates the datagrams of a reply, assuming IPv4 sessions and this host's services."""
        capacity = self._outbox.capacity
        whole = pull.member.sessions * RECORD_BYTES[4] // capacity.snapshot
        if pull.bitmap:
            return 1 + whole * int.from_bytes(pull.bitmap).bit_count() // (8 * len(pull.bitmap))
        return 1 + whole + self._services // capacity.services

    def _send(self, pull: SnapshotRequest, now: int) -> None:
        pull.tries += 1
        pull.retry_at = now + self._retry_ns * min(pull.tries, RETRY_STEPS_MAX)
        if pull.bitmap:
            message = PullBuckets(pull.request, pull.bitmap)
            self._outbox.put(pull.member.endpoint, DatagramType.MEMBERSHIP, message)
        else:
            self._hellos.send_request(pull.member.endpoint, pull.request, now, pull=True)

    # ---- replies ----

    def _match(self, member: Member, request: int, now: int) -> SnapshotRequest | None:
        """Returns the request to which a datagram replies, and resumes it if it was abandoned."""
        pull = self._pulls.get(member.host) or self._abandoned.get(member.host)
        if pull is None or pull.request != request:
            self._counters.add("shard_datagrams_ignored")
            return None
        if self._abandoned.pop(member.host, None):
            self._pulls[member.host] = pull
            member.is_catching_up = True
        self._last_received_at = now
        return pull

    def accept_part(self, member: Member, part: SnapshotPart, now: int) -> bool:
        """Records a snapshot datagram. Returns False if it is unsolicited.

        A repeated number is accepted too. It belongs to the reply to a retry, and may have other
        sessions.
        """
        if part.number >= SNAPSHOT_DATAGRAMS_MAX:
            self._counters.add("shard_datagrams_ignored")
            return False
        if (pull := self._match(member, part.request, now)) is None:
            return False
        pull.numbers.add(part.number)
        pull.position = part.position
        pull.retry_at = now + self._retry_ns
        return True

    def on_snapshot_end(self, delivery: MemberDatagram, end: SnapshotEnd) -> None:
        """Records a snapshot's length. Reordered datagrams may still arrive after the SHARD_END."""
        if (pull := self._match(delivery.member, end.request, delivery.now)) is None:
            return
        pull.count = end.count
        pull.position = max(pull.position, end.position)
        pull.retry_at = delivery.now + REORDER_WAIT_NS
        self.complete_if_whole(delivery.member)

    def complete_if_whole(self, member: Member) -> None:
        """Completes the member's request if all datagrams of the snapshot have arrived."""
        pull = self._pulls.get(member.host)
        if pull is None or pull.count is None or len(pull.numbers) < pull.count:
            return
        del self._pulls[member.host]
        if pull.bitmap:
            self._pruner.add(member, pull.bitmap, pull.position)
            self._counters.add("buckets_received")
        elif pull.tries > 1 and member.has_previous:
            # The datagrams may come from two replies, whose parts begin at different sessions. A
            # session between them would count as lost, so the digest must confirm this snapshot.
            member.batches.behind = True
        else:
            self._counters.add("shards_received")
            self._members.complete(member)

    # ---- timers ----

    def next_timer(self) -> int | None:
        """Returns when the next request or retry is due, in ns."""
        if not self._pulls and not self._waiting:
            return None
        times = [self._due(pull) for pull in self._pulls.values() if pull.member.agent_is_running]
        if self._waiting and self._next_waiting(self._in_flight()) is not None:
            times.append(self._held_until)
        return min(times, default=None)

    def _due(self, pull: SnapshotRequest) -> int:
        """Returns when a request times out.

        The timeout is extended while datagrams of any snapshot are arriving, because the reply to
        this request may be queued behind those datagrams.
        """
        if pull.count is not None:
            return pull.retry_at
        return max(pull.retry_at, self._last_received_at + self._retry_ns)

    def handle_timer(self, now: int) -> None:
        """Handles the requests that have timed out, and then sends the queued requests that fit."""
        if not self._pulls and not self._waiting:
            return
        for pulls in (self._pulls, self._waiting, self._abandoned):
            for host in [host for host, pull in pulls.items() if not pull.member.state.active]:
                del pulls[host]
        # A timeout counts only if the socket has been read since, because this agent may have
        # stalled. The caller reads it before each call.
        read_after, self._checked_at = self._checked_at, now
        for pull in list(self._pulls.values()):
            if pull.member.agent_is_running and self._due(pull) <= read_after:
                self._retry_or_abandon(pull, now)
        in_flight = self._in_flight() if self._waiting else 0
        while (queued := self._next_waiting(in_flight)) is not None:
            if not queued.bitmap and not self._make_room(queued.member.sessions):
                self._held_until = now + ROOM_POLL_NS
                return
            self._pulls[queued.member.host] = self._waiting.pop(queued.member.host)
            queued.request, queued.expected = self._hellos.next_request(), self._size(queued)
            in_flight += queued.expected
            self._send(queued, now)

    def _retry_or_abandon(self, pull: SnapshotRequest, now: int) -> None:
        """Retries a timed-out snapshot request if no reply has arrived, or else abandons it.

        A bucket request is never retried. The digest comparison finds whatever is still missing.
        """
        if pull.bitmap or pull.numbers or pull.count is not None:
            self._abandoned[pull.member.host] = self._pulls.pop(pull.member.host)
            pull.member.batches.behind = True
            self._counters.add("pulls_cut")
        else:
            self._counters.add("shards_retried")
            self._send(pull, now)
