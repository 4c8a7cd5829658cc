# SPDX-License-Identifier: BSD-2-Clause
"""Streams this host's snapshot, or some of its buckets, to the requesting hosts in small bursts.

The tables have an index of this host's entries, so a stream costs the same in a POP of any size.
"""

from __future__ import annotations

from dataclasses import dataclass

from pyxdp_gossip.gossip.replication.local_log import LocalLog
from pyxdp_gossip.gossip.replication.service_exchange import ServiceExchange
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX
from pyxdp_gossip.gossip.state.outbox import Endpoint
from pyxdp_gossip.gossip.state.rate_limit import KeyedTokenBucket
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import PullBuckets, SnapshotEnd, SnapshotPart
from pyxdp_gossip.units import NS_PER_MS


@dataclass(slots=True)
class SnapshotStream:
    """The state of a snapshot that is being sent to one host.

    Attributes:
        bitmap: the digest buckets of a repair, or None for the whole snapshot.
        position: the number of this host's last batch whose changes the latest datagram includes.
            A repair keeps its first position, because the receiver removes all older entries.
        needs_services: whether the list of services must be sent first.
        cursor: the place in the table of `family` from which the next records are read.
        number: the number of the next datagram.
    """

    endpoint: Endpoint
    request: int
    bitmap: bytes | None = None
    position: int = 0
    needs_services: bool = False
    family: int = 4
    cursor: int = 0
    number: int = 0


class SnapshotServer:
    """Sends at most one stream to each member. A newer request replaces an older request."""

    def __init__(self, context: Context, local_log: LocalLog, services: ServiceExchange) -> None:
        timing = context.timing
        self._log = context.log
        self._outbox = context.outbox
        self._counters = context.counters
        self._local_log = local_log
        self._services = services
        self._tick_ns = timing.shard_tick_ms * NS_PER_MS
        self._burst = timing.shard_burst
        self._streams: dict[int, SnapshotStream] = {}
        self._tick_at = 0
        rate = timing.bucket_pulls_per_s
        self._bucket_pulls = KeyedTokenBucket(rate, 2 * rate, MEMBERS_MAX)

    def start(self, host: int, endpoint: Endpoint, request: int, now: int) -> None:
        """Starts sending the whole snapshot to a member, unless this request is being served."""
        if host not in self._streams or self._streams[host].request != request:
            self._begin(
                host, SnapshotStream(endpoint, request, needs_services=self._services.is_long), now
            )

    def on_pull_buckets(self, delivery: MemberDatagram, pull: PullBuckets) -> None:
        """Starts sending a member this host's current sessions in the requested digest buckets."""
        host, now = delivery.member.host, delivery.now
        if len(pull.bitmap) * 8 != self._log.digest_buckets:
            self._counters.add("pulls_refused")  # Another version's digests have a different size.
        elif not self._bucket_pulls.consume(host, now):
            self._counters.add("pulls_limited")
        else:
            self._begin(host, SnapshotStream(delivery.endpoint, pull.request, pull.bitmap), now)

    def _begin(self, host: int, stream: SnapshotStream, now: int) -> None:
        if not self._streams:
            self._tick_at = max(self._tick_at, now)
        self._streams[host] = stream

    def next_timer(self) -> int | None:
        """Returns when the next burst is due, in ns."""
        return self._tick_at if self._streams else None

    def handle_timer(self, now: int) -> None:
        """Sends one burst, unless older datagrams are waiting.

        A burst advances every running stream, so that no receiver times out while this agent is
        slow. A burst that exceeds `shard_burst` delays the next one in proportion.
        """
        if not self._streams or now < self._tick_at:
            return
        sent = 0 if self._outbox.has_backlog else self._send_burst(now)
        self._tick_at = now + self._tick_ns * max(sent, self._burst) // self._burst

    def _send_burst(self, now: int) -> int:
        """Returns the number of datagrams that it has queued."""
        self._local_log.flush(now)  # The snapshot must match the log as of its last batch.
        before = len(self._outbox)
        for stream in self._streams.values():
            if stream.needs_services and len(self._outbox) - before < self._burst:
                stream.needs_services = False
                self._services.announce(stream.endpoint)
        running = [host for host, stream in self._streams.items() if not stream.needs_services]
        for host in running:
            for _ in range(-(-self._burst // len(running))):
                if not self._advance(self._streams[host]):
                    del self._streams[host]
                    break
        return len(self._outbox) - before

    def _advance(self, stream: SnapshotStream) -> bool:
        """Queues the stream's next datagram. Returns False when the stream has ended."""
        if stream.bitmap is None or not stream.number:
            stream.position = self._local_log.last_batch
        budget = self._outbox.capacity.snapshot
        records, cursor = self._log.shard(stream.family, stream.cursor, budget, stream.bitmap)
        if records or cursor is not None:  # An empty part keeps the receiver from timing out.
            part = SnapshotPart(stream.request, stream.number, stream.position)
            stream.number += 1
            self._outbox.put(stream.endpoint, DatagramType.SNAPSHOT, part, records=records)
        if cursor is not None:
            stream.cursor = cursor
            return True
        if stream.family == 4:
            stream.family, stream.cursor = 6, 0
            return self._advance(stream)
        end = SnapshotEnd(stream.request, stream.number, stream.position)
        self._outbox.put(stream.endpoint, DatagramType.SNAPSHOT, end)
        self._counters.add("shards_sent")
        return False
