# SPDX-License-Identifier: BSD-2-Clause
"""Tests how accusations are packed into datagrams, and which of them are confirmed."""

from __future__ import annotations

import pytest

from pyxdp_gossip.gossip.events import MemberState, PathChanged
from pyxdp_gossip.gossip.wire.codec import DATAGRAM_MIN, encode_message
from pyxdp_gossip.gossip.wire.header import DATAGRAM_MAX, DatagramType, is_urgent
from pyxdp_gossip.gossip.wire.messages import Accusation
from tests.unit.gossip.scripted_pop import ScriptedPop


@pytest.mark.parametrize("count", [66, 200])  # 66 fit into a datagram, but are too many sections.
@pytest.mark.parametrize("datagram_max", [DATAGRAM_MIN, DATAGRAM_MAX])
@pytest.mark.parametrize("destination", [None, ("10.8.0.2", 7946)])
def test_accusations_arrive_in_few_valid_datagrams(destination, datagram_max, count) -> None:
    pop = ScriptedPop()
    sender, receiver = pop.start_all(1, 2)
    sender.core.handle_event(PathChanged(datagram_max), pop.now)
    pop.recorded.clear()
    for host in range(count):
        sender.core._parts.failure_detector._accuse(destination, Accusation(100 + host, 0))
    pop.run(20)
    assert receiver.core.counters.accusations_received == count
    assert sum(map(is_urgent, pop.recorded)) <= 1 + count // 48
    assert max(map(len, pop.recorded)) <= datagram_max


def test_accusations_of_successive_iterations_share_datagrams() -> None:
    pop = ScriptedPop()
    sender, receiver, *_ = pop.start_all(*range(1, 12))
    pop.recorded.clear()
    for host in range(20):
        sender.core._parts.failure_detector._accuse(None, Accusation(100 + host, 0))
        pop.run(1)
    pop.run(20)
    assert receiver.core.counters.accusations_received == 20
    assert sum(map(is_urgent, pop.recorded)) <= 5


def test_accusation_that_crosses_the_quorum_is_confirmed_only_if_repeated() -> None:
    pop = ScriptedPop()
    observer, accuser, dead = pop.start_all(1, 2, 3)
    dead.runs = dead.up = False
    for _ in range(2 * pop.timing.death_ms):
        if MemberState.DEAD not in observer.states(3):
            pop.run(1)
    before = observer.core.counters.accusations_sent
    for confirmations in (0, 1):
        pop.forge(accuser, DatagramType.MEMBERSHIP, encode_message(Accusation(3, 0)))
        pop.run(pop.timing.probe_interval_ms)
        assert observer.core.counters.accusations_sent - before == confirmations
