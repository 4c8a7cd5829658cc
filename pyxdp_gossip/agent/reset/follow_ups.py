# SPDX-License-Identifier: BSD-2-Clause
"""Schedules follow-ups: prompts that make a held client send a packet, so that it can be reset.

The XDP program floods the first packet of a lost session, holds the client for a grace period, and
resets the client when a later packet arrives (csrc/bpf/lib/lost_clients.h). That later packet can
take long, because a client doubles its retransmission timeout after each loss. If a router
withdraws a dead host after 9 s, the host's clients arrive here after 13 s, and would send their
next packet after 26 s. A follow-up makes the client send that packet at once. It is either a tickle
or an ICMP error that reverts the client's backoff.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, replace
from typing import Final

from pyxdp_gossip._native import HOLD, RESET, RESET_ON_RETRANSMIT
from pyxdp_gossip.event_records import each_record, host_in
from pyxdp_gossip.gossip.reset.failed_hosts import RETAIN_NS
from pyxdp_gossip.units import NS_PER_MS

DELAYS_NS: Final = (600 * NS_PER_MS, 1000 * NS_PER_MS)
"""The delay before each follow-up.

The first delay is longer than the 400 ms for which the XDP program waits for another host's claim.
Both delays exceed 500 ms, because a Linux client answers at most one tickle in that time. The
second follow-up is sent in case the first follow-up or the reset was lost.
"""
EXTRA_GRACE_NS: Final = 300 * NS_PER_MS
"""The minimum time between the decision on a host's reset policy and the first follow-up.

This margin extends the grace period. That period is counted from the host's last heartbeat, which
is earlier than the host's failure, so the period would otherwise end too early.
"""


@dataclass(frozen=True, slots=True)
class Due:
    """The clients that are due for a follow-up, as struct xg_event records of their first packets.

    Attributes:
        to_tickle: the clients that get a tickle.
        to_retransmit: the clients that are prompted to retransmit their data.
    """

    to_tickle: bytes
    to_retransmit: bytes


@dataclass(frozen=True, slots=True)
class _Batch:
    """The clients of one failed host that the XDP program reported in one iteration."""

    host: int
    records: bytes
    count: int
    seen_at: int
    due_at: int
    sent: int = 0


class FollowUps:
    """Computes which clients are due for a follow-up. Times are in ns.

    Args:
        grace_ns: the grace period, `[dataplane] silence_s`. Under the policy RESET_ON_RETRANSMIT,
            the XDP program holds a client for half of the grace period.
    """

    def __init__(self, grace_ns: int) -> None:
        self._retransmit_hold_ns = grace_ns // 2
        self._retain_ns = grace_ns + RETAIN_NS
        # Maps each failed host to its reset policy, and to the time of that decision.
        self._policies: dict[int, tuple[int, int]] = {}
        self._batches: list[_Batch] = []  # the oldest first
        self._to_tickle: list[bytes] = []
        self._to_retransmit: list[bytes] = []

    def set_policy(self, host: int, policy: int, now: int) -> None:
        """Records the reset policy for a failed host's clients."""
        self._policies[host] = policy, now

    def policy_of(self, host: int) -> int:
        """Returns the latest reset policy for a host's clients."""
        return self._policies[host][0]

    def add(self, records: bytes, now: int) -> None:
        """Schedules follow-ups for struct xg_event records of kind LOST_CLIENT.

        The XDP program reports two packets of each client: the first packet, and the first packet
        with data. The report of the first packet is subject to the rate limit for floods.
        """
        by_host: defaultdict[int, list[bytes]] = defaultdict(list)
        for record in each_record(records):
            by_host[host_in(record)].append(record)
        for host, found in by_host.items():
            self._batches.append(_Batch(host, b"".join(found), len(found), now, now + DELAYS_NS[0]))

    def still_waiting(self, host: int, counted: int) -> int:
        """Returns how many of a failed host's clients are still known to wait.

        Args:
            counted: the XDP program's count. It keeps a client that has given up, or that another
                host has reset. After the grace period, a client therefore counts only until its
                last follow-up.
        """
        if host not in self._policies or self.policy_of(host) == HOLD:
            return counted
        return min(counted, sum(batch.count for batch in self._batches if batch.host == host))

    def on_host_returned(self, host: int) -> None:
        """Schedules an immediate follow-up for the held clients of a host that has returned.

        These clients have backed off, so they would otherwise be slow to retransmit.
        """
        held = [batch.records for batch in self._batches if batch.host == host]
        self._to_tickle += held
        self._to_retransmit += held

    def add_unowned(self, records: bytes) -> None:
        """Schedules an immediate prompt to retransmit, for clients that no session table lists."""
        self._to_retransmit.append(records)

    def pop_due(self, now: int) -> Due | None:
        """Returns the clients that are due, newest first, or None if there are none.

        The order matters because the XDP program remembers only the newest 131,072 clients. If an
        older, forgotten client replied first, the program would store it as a new client. That
        would evict a newer client that has not had its follow-up yet.
        """
        if not (self._batches or self._to_retransmit):
            return None
        to_tickle, self._to_tickle = self._to_tickle, []
        to_retransmit, self._to_retransmit = self._to_retransmit, []
        left: list[_Batch] = []
        for batch in reversed(self._batches):
            policy = self._policy_if_due(batch, now)
            if policy != HOLD:
                (to_tickle if policy == RESET else to_retransmit).append(batch.records)
                if (sent := batch.sent + 1) < len(DELAYS_NS):
                    left.append(replace(batch, due_at=now + DELAYS_NS[sent], sent=sent))
            elif now - batch.seen_at < self._retain_ns:
                # Keep the batch until it is due. A batch that is older than `_retain_ns` and still
                # not due is dropped, because its host must have returned.
                left.append(batch)
        self._batches = left[::-1]
        return (
            Due(b"".join(to_tickle), b"".join(to_retransmit))
            if to_tickle or to_retransmit
            else None
        )

    def _policy_if_due(self, batch: _Batch, now: int) -> int:
        """Returns the batch's reset policy if the batch is due, and HOLD otherwise."""
        policy, decided_at = self._policies.get(batch.host, (HOLD, now))
        due_at = max(batch.due_at, decided_at + EXTRA_GRACE_NS)
        if policy == RESET_ON_RETRANSMIT:
            due_at = max(due_at, batch.seen_at + self._retransmit_hold_ns)
        return policy if now >= due_at else HOLD
