# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a join in a small POP fits into a switch's queue, which other traffic shares."""

from __future__ import annotations

from collections import Counter

import pytest

from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from tests.unit.gossip.scripted_pop import LARGE, ScriptedPop, event
from tools.sim.host import Host

QUEUE_BYTES = 100_000
HEADER_BYTES = 42  # Ethernet, IPv4 and UDP
# The CPU shares of the agents are so large that only the pacing limits a snapshot's rate.
CPU_SHARE = 100


class SwitchedPop(ScriptedPop):
    """A POP that tracks the queue of each host's switch port. The queues drop nothing.

    Attributes:
        peak_bytes: the greatest length that any queue has had.
    """

    def __init__(self, port_mbit_per_s: int) -> None:
        super().__init__(Timing())
        self._byte_ns = 8000 // port_mbit_per_s
        self._empty_at: Counter[str] = Counter()
        self.peak_bytes = 0

    def _deliver(self, host: Host, data: bytes, source: Host, is_multicast: bool) -> None:
        wait_ns = max(0, self._empty_at[host.address] - self.now)
        wait_ns += (HEADER_BYTES + len(data)) * self._byte_ns
        self._empty_at[host.address] = self.now + wait_ns
        self.peak_bytes = max(self.peak_bytes, wait_ns // self._byte_ns)
        deliver = super()._deliver
        self.at(self.now + wait_ns, lambda: deliver(host, data, source, is_multicast))


@pytest.mark.parametrize(
    ("senders", "sessions", "newcomers", "port_mbit_per_s"),
    [(1, 24_000, 1, 100), (4, 6000, 1, 1000), (4, 6000, 3, 1000)],
)
def test_snapshots_of_a_small_pop_fit_into_the_switch_queue(
    senders: int, sessions: int, newcomers: int, port_mbit_per_s: int
) -> None:
    pop = SwitchedPop(port_mbit_per_s)
    size = LARGE._replace(buckets=1 << 13)
    hosts = [pop.start(1 + number, size=size) for number in range(senders)]
    pop.run(1500)
    for first in range(0, senders * sessions, 1000):
        opens = (event(EventKind.OPEN, client) for client in range(first, first + 1000))
        pop.happens(hosts[first // sessions], *opens)
        pop.run(10)
    pop.run(500)

    pop.peak_bytes = 0
    joining = [pop.start(10 + number, size=size) for number in range(newcomers)]
    for host in pop.hosts.values():
        host.cpu.share = CPU_SHARE
    pop.run(500)
    assert pop.peak_bytes <= QUEUE_BYTES
    for host in joining:
        assert host.synced() == [False]
        assert len(host.table) == senders * sessions
