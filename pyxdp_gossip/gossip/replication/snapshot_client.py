# SPDX-License-Identifier: BSD-2-Clause
"""Pulls a member's sessions: its whole snapshot, or only the digest buckets that differ."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

from pyxdp_gossip.event_records import RECORD_BYTES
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
# After the SHARD_END has arrived, this is the time to wait for reordered datagrams of the snapshot.
REORDER_WAIT_NS = 20 * NS_PER_MS
ROOM_POLL_NS = 20 * NS_PER_MS  # While a table grows, the next request is tried this often.


@dataclass(slots=True)
class SnapshotRequest:
    """The state of a pending request for one member's snapshot.

    Attributes:
        expected: the number of datagrams, estimated from the member's announced session count.
        bitmap: the requested buckets. It is empty if the whole snapshot was requested.
        tries: how many times the snapshot was requested.
        position: the number of the member's last batch whose changes the snapshot includes.
        numbers: the numbers of the datagrams that have arrived.
        count: the total number of datagrams, or None until the SHARD_END has arrived.
    """

    request: int
    retry_at: int
    expected: int = 0
    bitmap: bytes = b""
    tries: int = 1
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

    def __init__(self, context: Context, members: MemberTable, hellos: Requester, now: int) -> None:
        self._log = context.log
        self._outbox = context.outbox
        self._counters = context.counters
        self._make_room = context.make_room
        self._held_until = 0
        self._members = members
        self._hellos = hellos
        self._retry_ns = context.timing.pull_retry_ms * NS_PER_MS
        self._pulls: dict[int, SnapshotRequest] = {}
        self._waiting: dict[int, Member] = {}  # The members whose requests are queued, in order.
        # When the last datagram of any snapshot arrived. It starts as the core's start time.
        self._last_received_at = now
        self.first_at: int | None = None

    # ---- requests ----

    def pull(self, member: Member, now: int) -> None:
        """Queues a request for a member's snapshot. An earlier request in flight is abandoned."""
        if self.first_at is None:
            self.first_at = now
        self._pulls.pop(member.host, None)
        self._waiting[member.host] = member
        member.is_catching_up = True

    def pull_buckets(self, member: Member, bitmap: bytes, now: int) -> None:
        """Requests a member's sessions in the buckets that are set in `bitmap`."""
        pull = SnapshotRequest(self._hellos.next_request(), now + self._retry_ns, bitmap=bitmap)
        self._pulls[member.host] = pull
        member.is_catching_up = True
        message = PullBuckets(pull.request, bitmap)
        self._outbox.put(member.endpoint, DatagramType.MEMBERSHIP, message)

    def is_pulling(self, member: Member) -> bool:
        """Returns whether a request to the member is in flight or queued."""
        return member.host in self._pulls or member.host in self._waiting

    def _next_waiting(self, in_flight: int) -> Member | None:
        """Returns the first queued member whose snapshot fits within `IN_FLIGHT_MAX`, if any."""
        for member in self._waiting.values():
            if member.agent_is_running and (
                not in_flight or in_flight + self._size(member) <= IN_FLIGHT_MAX
            ):
                return member
        return None

    def _in_flight(self) -> int:
        """Estimates the number of snapshot datagrams that are requested but not yet received.

        A member is left out if its request had to be retried, or if its agent is not running.
        """
        return sum(
            max(0, pull.expected - len(pull.numbers))
            for host, pull in self._pulls.items()
            if pull.tries == 1 and self._members.agent_is_running(host)
        )

    def _size(self, member: Member) -> int:
        """Estimates the number of datagrams in a member's snapshot, assuming IPv4 sessions."""
        return 1 + member.sessions * RECORD_BYTES[4] // self._outbox.capacity.snapshot

    # ---- replies ----

    def accept_part(self, member: Member, part: SnapshotPart, now: int) -> bool:
        """Records a snapshot datagram. Returns False if it is unsolicited or a duplicate."""
        pull = self._pulls.get(member.host)
        if pull is None or pull.request != part.request or part.number >= SNAPSHOT_DATAGRAMS_MAX:
            self._counters.add("shard_datagrams_ignored")
            return False
        if part.number in pull.numbers:
            return False
        pull.numbers.add(part.number)
        pull.position = part.position
        pull.retry_at = now + self._retry_ns
        self._last_received_at = now
        return True

    def on_snapshot_end(self, delivery: MemberDatagram, end: SnapshotEnd) -> None:
        """Records a snapshot's length. Reordered datagrams may still arrive after the SHARD_END."""
        pull = self._pulls.get(delivery.member.host)
        if pull is None or pull.request != end.request:
            self._counters.add("shard_datagrams_ignored")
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
            closed = self._log.prune(member.host, pull.bitmap, pull.position)
            self._counters.add("buckets_received")
            self._counters.add("entries_pruned", closed)
        else:
            self._counters.add("shards_received")
            self._members.complete(member)

    # ---- timers ----

    def next_timer(self) -> int | None:
        """Returns when the next request or retry is due, in ns."""
        if not self._pulls and not self._waiting:
            return None
        is_running = self._members.agent_is_running
        times = [self._due(pull) for host, pull in self._pulls.items() if is_running(host)]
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
        for host, pull in list(self._pulls.items()):
            member = self._members.get(host)
            if member is None or not member.state.active:
                del self._pulls[host]
            elif member.agent_is_running and now >= self._due(pull):
                self._retry_or_abandon(member, pull, now)
        for host in [host for host, member in self._waiting.items() if not member.state.active]:
            del self._waiting[host]
        in_flight = self._in_flight() if self._waiting else 0
        while (member := self._next_waiting(in_flight)) is not None:
            if not self._make_room(member.sessions):
                self._held_until = now + ROOM_POLL_NS
                return
            del self._waiting[member.host]
            size = self._size(member)
            in_flight += size
            pull = SnapshotRequest(self._hellos.next_request(), now + self._retry_ns, size)
            self._pulls[member.host] = pull
            self._hellos.send_request(member.endpoint, pull.request, now, pull=True)

    def _retry_or_abandon(self, member: Member, pull: SnapshotRequest, now: int) -> None:
        """Retries a timed-out snapshot request if no reply has arrived, or else abandons it.

        A bucket request is never retried. The digest comparison finds whatever is still missing.
        """
        if pull.bitmap or pull.numbers or pull.count is not None:
            del self._pulls[member.host]
            member.batches.behind = True
            self._counters.add("pulls_cut")
            return
        tries = pull.tries + 1
        retry_at = now + self._retry_ns * min(tries, RETRY_STEPS_MAX)
        fresh = SnapshotRequest(self._hellos.next_request(), retry_at, pull.expected, tries=tries)
        self._pulls[member.host] = fresh
        self._counters.add("shards_retried")
        self._hellos.send_request(member.endpoint, fresh.request, now, pull=True)
