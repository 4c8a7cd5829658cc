# SPDX-License-Identifier: BSD-2-Clause
"""Tests that connections survive a bad network (netem) for gossip and strays between two guests.

Packets that a loop sends in zero-copy mode bypass the queueing disciplines. So each guest applies
netem twice. On egress, it affects all that the kernel sends: gossip, and replies to clients. On
ingress, through an ifb, it affects all that the XDP program passes: the other host's gossip, and
decapsulated strays.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.vm.pair.world import Change, Host, Pair, deliver
from tests.vm.remote import DEVICE
from tests.waiting import wait_for

BAD = {
    "delay": "delay 20ms 10ms",
    "loss": "loss 5%",
    "duplicates": "duplicate 20%",
    "reordering": "delay 10ms reorder 50%",
}
FLOWS = 6


@contextmanager
def bad_network(host: Host, how: str) -> Iterator[None]:
    """Applies netem to the guest kernel's ingress and egress during the block."""
    for words in (
        "ip link set ifb0 up",
        f"tc qdisc add dev ifb0 root netem {how}",
        f"tc qdisc add dev {DEVICE} ingress",
        f"tc filter add dev {DEVICE} parent ffff: matchall action mirred egress redirect dev ifb0",
        f"tc qdisc add dev {DEVICE} root netem {how}",
    ):
        host.run(words)
    try:
        yield
    finally:
        host.run(f"tc qdisc del dev {DEVICE} root")
        host.run(f"tc qdisc del dev {DEVICE} ingress")
        host.run("tc qdisc del dev ifb0 root")


def netem_counts(host: Host) -> list[tuple[int, int]]:
    """Returns the numbers of sent and dropped packets of each netem qdisc."""
    output = host.run("tc -s qdisc show")
    found = re.findall(r"qdisc netem .*\n\s*Sent \d+ bytes (\d+) pkt \(dropped (\d+)", output)
    return [(int(sent), int(dropped)) for sent, dropped in found]


@pytest.mark.parametrize("kind", BAD)
def test_connections_survive_a_bad_network(pop: Pair, kind: str) -> None:
    with (
        bad_network(pop.a, BAD[kind]),
        bad_network(pop.b, BAD[kind]),
        pop.connections(FLOWS) as made,
    ):
        a = Change(pop.a)

        def play_round() -> bool:
            """Changes the next hops under traffic; returns whether every netem had an effect."""
            for hops in ([pop.a], [pop.b], [pop.a, pop.b], [pop.b, pop.a]):
                pop.route(*hops)
                for connection in made:
                    deliver(connection, os.urandom(20_000))
            counts = [count for host in pop.hosts for count in netem_counts(host)]
            assert len(counts) == 4
            return all(sent > FLOWS and (dropped or kind != "loss") for sent, dropped in counts)

        play_round()  # Play at least two rounds, so that the next hops also change back.
        # A host without connections sees only a few gossip datagrams in each round.
        wait_for(play_round, "packets through every netem qdisc")
        assert a.refresh().program["stray_forwarded"] > FLOWS
