# SPDX-License-Identifier: BSD-2-Clause
"""Models the network's delay, loss, duplication, reordering, partitions and clogged hosts."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

US = 1_000
MS = 1_000_000
# The range of the one-way delay within a rack, including the time to wake the receiver.
DELAY_NS = (50 * US, 300 * US)
_SPREAD_NS = DELAY_NS[1] - DELAY_NS[0]
REORDER_DELAY_MAX_NS = 5 * MS  # The maximum extra delay of a reordered datagram.
# The time that hosts need to recover after a partition: the next heartbeat and the replies to it.
RECOVERY_NS = 400 * MS
# The number of datagrams that are buffered for a clogged host, which is a host whose input is held
# back for a while. The value is a twentieth of a real socket's capacity.
CLOGGED_DATAGRAMS_MAX = 400


@dataclass
class SimulatedNetwork:
    """Decides whether and when a datagram from one host arrives at another.

    Each rate is a probability that applies to every receiver separately. `blocked` holds the
    (source, target) pairs that cannot communicate, and `unblocked_at` is when the last block ended,
    in ns. The two hosts in `cut` do not reach each other. A host in `clogged` receives nothing
    until it is unclogged, and then receives all of its buffered datagrams at once. The hosts in
    `without_multicast` receive only unicast.
    """

    random: Random
    loss: float = 0.0
    duplication: float = 0.0
    reordering: float = 0.0
    blocked: set[tuple[int, int]] = field(default_factory=set)
    cut: set[int] = field(default_factory=set)
    unblocked_at: int = -RECOVERY_NS
    clogged: dict[int, list[tuple[bytes, int, bool]]] = field(default_factory=dict)
    without_multicast: set[int] = field(default_factory=set)

    def is_reachable(self, source: int, target: int) -> bool:
        """Returns whether the path from `source` to `target` is not blocked."""
        return (source, target) not in self.blocked and self.cut != {source, target}

    def unblock(self, pairs: set[tuple[int, int]], now: int) -> None:
        """Unblocks the given (source, target) pairs."""
        self.blocked -= pairs
        self.unblocked_at = now

    def arrivals(self, source: int, target: int, now: int) -> list[int]:
        """Returns a datagram's arrival times: none if it is lost, and two if it is duplicated."""
        random = self.random
        if not self.is_reachable(source, target) or (self.loss and random.random() < self.loss):
            return []
        if not self.duplication and not self.reordering:
            return [now + DELAY_NS[0] + int(random.random() * _SPREAD_NS)]
        count = 2 if self.duplication and random.random() < self.duplication else 1
        times = []
        for _ in range(count):
            delay = DELAY_NS[0] + int(random.random() * _SPREAD_NS)
            if self.reordering and random.random() < self.reordering:
                delay += int(random.random() * REORDER_DELAY_MAX_NS)
            times.append(now + delay)
        return times

    def buffer_if_clogged(self, target: int, data: bytes, source: int, is_multicast: bool) -> bool:
        """Returns whether `target` is clogged. If so, the datagram is buffered or dropped."""
        held = self.clogged.get(target)
        if held is not None and len(held) < CLOGGED_DATAGRAMS_MAX:
            held.append((data, source, is_multicast))
        return held is not None

    def heal(self) -> None:
        """Ends all network faults except clogging. `Simulation.unclog` ends that for each host."""
        self.loss = self.duplication = self.reordering = 0.0
        self.blocked.clear()
        self.cut.clear()
        self.without_multicast.clear()
