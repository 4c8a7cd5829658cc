# SPDX-License-Identifier: BSD-2-Clause
"""Tests the snapshot of a peer that is so slow that it is suspected."""

from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.wire.header import DatagramType
from tests.unit.gossip.scripted_pop import ScriptedPop


def test_reply_counts_although_its_sender_was_suspected_meanwhile():
    pop = ScriptedPop()
    (slow,) = pop.start_all(1)
    pop.delay = lambda _source, _target, data: 2000 * (data[1] == DatagramType.SNAPSHOT)
    new = pop.start(2)
    pop.run(100)
    slow.runs = False
    pop.run(1500)
    slow.runs = True
    pop.run(600)
    assert MemberState.SUSPECT in new.states(1)
    assert new.core.counters.shards_received == 1
