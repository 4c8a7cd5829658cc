# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the time an agent takes to start does not count as waiting for other hosts."""

from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.session import Service
from tests.unit.gossip.scripted_pop import ScriptedPop, event


def test_the_wait_for_others_begins_with_the_first_hello() -> None:
    pop = ScriptedPop()
    pop.start_all(1, 2)
    late = pop.start(3)
    late.runs = False  # the agent is still loading and attaching its programs
    pop.run(2 * pop.timing.alone_ms)
    late.inbox.clear()  # the unread socket's small buffer has overflowed
    late.runs = True
    pop.run(0)
    assert late.synced() == [], "no host was asked yet"
    pop.run(1000)
    assert late.synced() == [False]
    assert late.active() == {1, 2, 3}


def test_lone_host_with_a_slow_start_syncs_after_the_usual_wait() -> None:
    pop = ScriptedPop()
    late = pop.start(3)
    late.runs = False
    pop.run(2 * pop.timing.alone_ms)
    late.runs = True
    pop.run(pop.timing.alone_ms - 10)
    assert late.synced() == []
    pop.run(20)
    assert late.synced() == [False]


def test_stall_after_the_first_hello_does_not_count_as_waiting() -> None:
    pop = ScriptedPop()
    pop.start_all(1, 2)
    late = pop.start(3)
    late.core.handle_timer(pop.now)  # the first HELLO is queued, and not sent yet
    late.runs = False
    pop.run(2 * pop.timing.alone_ms)
    late.inbox.clear()
    late.runs = True
    pop.run(0)
    assert late.synced() == [], "no host could reply yet"
    pop.run(1000)
    assert late.synced() == [False]
    assert late.active() == {1, 2, 3}


def test_repeated_hellos_are_not_answered_with_a_long_list_of_services() -> None:
    pop, services = ScriptedPop(), {n: Service.tcp("198.51.100.1", 1 + n) for n in range(2048)}
    first = pop.start(1, services=services)
    pop.run(4500)  # The list is repeated after 3 and 7 s.
    pop.happens(first, event(EventKind.OPEN, 7, slot=2047))
    replies = []

    def loses_replies(source: str, _target: str, data: bytes) -> bool:
        if source == first.address:
            replies.append(data)
        return source == first.address

    pop.loses = loses_replies
    late = pop.start(2, services=services)
    pop.run(400)
    assert 0 < sum(map(len, replies)) < 20 * len(services), "one list has 20 bytes per service"
    pop.loses = lambda *_: False
    pop.run(2000)
    assert late.owner(7, slot=2047) == 1
