# SPDX-License-Identifier: BSD-2-Clause
"""Shows why lost batches are repaired by NACKs as well as by digests.

Digests alone would repair them too, but their cost grows with the number of sessions.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from random import Random

import pytest

from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import SocketEvents
from tools.sim.host import Host, Size, record
from tools.sim.network import MS
from tools.sim.pop import Simulation

HOSTS = 4
SESSIONS = 50_000  # per host, before any datagram is lost
OPENS_PER_S = 1000
SECONDS = 4
LOSS = 0.01


def gossip_rate(nack_tries: int, digest_buckets: int) -> float:
    """Returns the bytes per second that each host sends while sessions open at 1% datagram loss."""
    timing = replace(Timing(), nack_tries=nack_tries)
    pop = Simulation(Random(1), (Key(1, bytes(32)),), timing)
    size = Size(buckets=1 << 17, digest_buckets=digest_buckets, datagrams=1 << 14)
    for number in range(1, HOSTS + 1):
        pop.hosts[number] = Host(number, size=size)
        pop.start_agent(pop.hosts[number])
    pop.introduce_all()

    def open_some(host: Host, first: int, count: int) -> None:
        clients = range(host.id * 1_000_000 + first, host.id * 1_000_000 + first + count)
        host.sockets.update(clients)
        assert host.core is not None
        events = b"".join(record(EventKind.OPEN, client).pack() for client in clients)
        host.core.handle_event(SocketEvents(events), pop.now)

    for host in pop.hosts.values():
        for thousand in range(SESSIONS // 1000):
            pop.at(10 * thousand * MS, partial(open_some, host, 1000 * thousand, 1000))
    begin = 2000
    pop.run_until(begin * MS)
    sent = pop.counts["bytes"]
    pop.network.loss = LOSS
    for host in pop.hosts.values():
        for tenth in range(10 * SECONDS):
            first, count = SESSIONS + tenth * OPENS_PER_S // 10, OPENS_PER_S // 10
            pop.at((begin + 100 * tenth) * MS, partial(open_some, host, first, count))
    pop.run_until((begin + 1000 * SECONDS) * MS)
    rate = (pop.counts["bytes"] - sent) / SECONDS / HOSTS
    pop.network.heal()
    pop.run_until((begin + 1000 * SECONDS + 5000) * MS)
    everything = HOSTS * (SESSIONS + OPENS_PER_S * SECONDS)
    assert [len(host.table) for host in pop.hosts.values()] == [everything] * HOSTS
    return rate


@pytest.mark.full
def test_digests_alone_repair_lost_batches_with_many_times_the_gossip() -> None:
    """The fewer buckets a digest has, the more sessions are sent for each bucket that differs."""
    both = gossip_rate(Timing().nack_tries, 1024)
    assert gossip_rate(0, 1024) > 1.8 * both
    assert gossip_rate(0, 64) > 5 * both
