# SPDX-License-Identifier: BSD-2-Clause
"""Probes the reachability and the MTU of the tunnel to each peer.

A sender cannot detect a blocked tunnel or a reduced MTU by itself: the gossip may arrive although
the tunnel port is filtered, and small packets may arrive although large packets are dropped. Each
host therefore sends path probes, and the receiver reports which probes are missing. That
takes seconds, so a host whose clients wait for an owner requests the report at once.

Source: RFC 8899 (packetization layer path MTU discovery). The receiver's report in the gossip
replaces the acknowledgement of a probe.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from pyxdp_gossip.event_records import unpack_records
from pyxdp_gossip.gossip.events import PathMtuChanged, PathProbesWanted, UnreachableReason
from pyxdp_gossip.gossip.membership.failure_detector import FailureDetector
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.grace import NEVER_NS
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX, MemberTable
from pyxdp_gossip.gossip.state.outbox import Endpoint
from pyxdp_gossip.gossip.wire.codec import LOST_IN_SECTION
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import IndirectProbe, PathLoss
from pyxdp_gossip.units import NS_PER_MS

INTERVAL_NS = 600 * NS_PER_MS  # The interval between two probes to the same host.
# The probe interval is at least this time multiplied by the number of peers. In a large POP, this
# limits the probing to 83 hosts per second.
INTERVAL_PER_HOST_NS = 12 * NS_PER_MS
# The number of probe intervals without a full-size probe after which the receiver reports a loss.
MISSED_INTERVALS = 3
# The smallest probe size that is applied as a path MTU. If a receiver reports a smaller size, the
# MTU stays as it is, and probes of several sizes continue.
MTU_MIN = 1280
# The value that the receiver reports in place of a probe size when all probes arrive again. It is
# reported only once.
ALL_ARRIVES = 0xFFFF
# The maximum number of received probes that one call of `on_path_probes` handles.
RECORDS_MAX = 4 * MEMBERS_MAX


@dataclass(slots=True)
class Path:
    """The state of the paths to and from one member.

    Attributes:
        since: the time from which the member's probes are expected.
        received_at: maps each probe size to the time at which such a probe last arrived, in ns.
        announced: the size of the largest probe that the member sends, or 0 if none has arrived.
        limit: the size of this host's largest probe that reaches the member, according to the
            member's latest report. It is 0 if no probe arrives, and None if all probes arrive.
            While there is a limit, the member is sent probes of several sizes.
        reported_at: when the member's latest report arrived.
        is_lossy: whether this host has reported a loss to the member.
        requested_for: the `Member.suspect_since` for which a report was last requested.
        requested_at: when that request was due.
    """

    since: int
    received_at: dict[int, int] = field(default_factory=dict)
    announced: int = 0
    limit: int | None = None
    reported_at: int = 0
    is_lossy: bool = False
    requested_for: int | None = None
    requested_at: int | None = None


class PathProber:
    """Probes the path to each member, and exchanges reports of missing probes with the members."""

    def __init__(
        self, context: Context, members: MemberTable, detector: FailureDetector, now: int
    ) -> None:
        self._host = context.local.host
        self._clock = context.clock
        self._outbox = context.outbox
        self._emit = context.emit
        self._members = members
        self._detector = detector
        self._paths: dict[int, Path] = {}
        self._interval_ns = INTERVAL_NS
        self._next_at = now
        self._lead_ns = context.timing.probe_interval_ms * NS_PER_MS
        self._requests: deque[tuple[int, Endpoint, int]] = deque()  # Each time, address and host.

    def resume_after_stall(self, now: int) -> None:
        """Forgets all paths after a stall, because it is unknown which probes arrived meanwhile."""
        for host in list(self._paths):
            self._forget(host)
        self._next_at = now

    def _forget(self, host: int) -> None:
        """Forgets the path to a host, and lifts its MTU limit.

        Otherwise the limit could stay forever, because the host's report that all probes arrive
        again may never be received.
        """
        path, member = self._paths.pop(host), self._members.get(host)
        if member is not None and path.limit is not None:
            self._set_limit(member, path, None)

    def next_timer(self) -> int:
        """Returns when the next probes or the next request are due, in ns."""
        return min(self._next_at, self._requests[0][0]) if self._requests else self._next_at

    def handle_timer(self, now: int) -> None:
        """Probes each member, and reports the members whose probes are missing."""
        self._request_reports(now)
        if now < self._next_at:
            return
        peers = [member for member in self._members if member.agent_is_running]
        interval = self._interval_ns = max(INTERVAL_NS, INTERVAL_PER_HOST_NS * len(peers))
        self._next_at = self._clock.beat_in(interval, now)
        for host in self._paths.keys() - {peer.host for peer in peers}:
            self._forget(host)
        rows, probed = [], []
        for member in peers:
            path = self._paths.setdefault(member.host, Path(since=now + interval))
            if path.limit is not None and now - path.reported_at > MISSED_INTERVALS * interval:
                self._set_limit(member, path, None)
            probed.append((member.host, path.limit is not None))
            arrives = _largest_received(path, now - MISSED_INTERVALS * interval)
            if arrives is not None:
                rows.append((member.host, arrives))
            elif path.is_lossy:
                rows.append((member.host, ALL_ARRIVES))
            path.is_lossy = arrives is not None
        if probed:
            self._emit(PathProbesWanted(probed))
        for start in range(0, len(rows), LOST_IN_SECTION):
            part = PathLoss(tuple(rows[start : start + LOST_IN_SECTION]))
            self._outbox.put(None, DatagramType.LOG, part)

    def _request_reports(self, now: int) -> None:
        """Asks each member whose liveness probes have begun to fail whether path probes arrive."""
        for member in map(self._members.get, self._members.unanswering):
            path = self._paths.get(member.host) if member and not member.reported_loss else None
            if member and member.endpoint and path and path.requested_for != member.suspect_since:
                path.requested_for, path.requested_at = member.suspect_since, now + self._lead_ns
                self._emit(PathProbesWanted([(member.host, True)]))
                self._requests.append((now + self._lead_ns, member.endpoint, member.host))
        while self._requests and now >= self._requests[0][0]:
            _, endpoint, host = self._requests.popleft()
            self._outbox.put(endpoint, DatagramType.MEMBERSHIP, IndirectProbe((host,)))

    def on_indirect_probe(self, delivery: MemberDatagram, request: IndirectProbe) -> None:
        """Reports a loss at once if the request names this host, and no probe has preceded it."""
        sender, path = delivery.member.host, self._paths.get(delivery.member.host)
        if request.is_reply or request.hosts != (self._host,) or path is None:
            return
        if all(delivery.now - at > INTERVAL_NS for at in path.received_at.values()):
            # The regular reports must agree, until a probe arrives.
            path.since, path.received_at, path.is_lossy = -NEVER_NS, {}, True
            self._outbox.put(delivery.endpoint, DatagramType.MEMBERSHIP, PathLoss(((sender, 0),)))

    def on_path_probes(self, records: bytes, now: int) -> None:
        """Records the received probes, given as struct xg_event records of kind PATH."""
        for row in unpack_records(records, RECORDS_MAX):
            path, size, largest = self._paths.get(row.host), row.probe_len, row.probe_len_max
            if path is None:
                continue
            if path.announced != largest:
                path.announced = largest
                path.received_at = {
                    size: at for size, at in path.received_at.items() if size <= largest
                }
            path.received_at[size] = now

    def on_path_loss(self, delivery: MemberDatagram, lost: PathLoss) -> None:
        """Handles a member's report of missing probes, if the missing probes are this host's."""
        member = delivery.member
        path = self._paths.get(member.host)
        covered_from = delivery.now - MISSED_INTERVALS * self._interval_ns
        for host, arrives in lost.rows:
            if host == self._host and path is not None:
                path.reported_at = delivery.now
                if arrives != ALL_ARRIVES and member.was_probe_refused(covered_from):
                    continue  # The missing probes may never have entered the path.
                if arrives == 0:
                    # The first missing probe was sent no later than one interval into the report.
                    since = covered_from + self._interval_ns
                    if path.requested_at is not None and path.requested_at > since:
                        since = path.requested_for or path.requested_at
                    self._detector.on_loss(member, UnreachableReason.DEAF, since, delivery.now)
                    if path.limit is None:  # Smaller probes may still get through.
                        self._emit(PathProbesWanted([(member.host, True)]))
                self._set_limit(member, path, None if arrives == ALL_ARRIVES else arrives)

    def _set_limit(self, member: Member, path: Path, limit: int | None) -> None:
        before, path.limit = path.limit, limit
        if limit != 0:
            self._detector.on_tunnel_open(member)
        if limit != before and (limit is None or limit >= MTU_MIN):
            self._emit(PathMtuChanged(member.host, limit))


def _largest_received(path: Path, since: int) -> int | None:
    """Returns the size of the largest probe that arrived after `since`, or 0 if none did.

    Returns None if there is no loss to report.
    """
    if path.since > since or path.received_at.get(path.announced, since - 1) >= since:
        return None
    return max((size for size, at in path.received_at.items() if at >= since), default=0)
