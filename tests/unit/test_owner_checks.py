# SPDX-License-Identifier: BSD-2-Clause
"""What becomes of clients that repeat what was sent to their session's owner."""

from __future__ import annotations

import pytest

from pyxdp_gossip.gossip import doubts
from pyxdp_gossip.gossip.events import (
    MemberState,
    Misses,
    QuestionAnswered,
    QuestionWanted,
    TryAgain,
    Unserved,
)
from pyxdp_gossip.gossip.records import EventKind
from pyxdp_gossip.session import KernelView
from tests.unit.scripted_pop import HTTP, ScriptedHost, ScriptedPop, event

CLIENT = 5


def owned() -> tuple[ScriptedPop, list[ScriptedHost]]:
    """Three hosts; the second has the client's session."""
    pop = ScriptedPop()
    hosts = pop.start_all(1, 2, 3)
    for host in hosts:
        host.kernel = {}
    hosts[1].kernel = {CLIENT: KernelView.FULL}
    pop.happens(hosts[1], event(EventKind.OPEN, CLIENT))
    pop.run(pop.timing.silence_ms)
    assert hosts[0].owner(CLIENT) == 2
    return pop, hosts


def hear(pop: ScriptedPop, host: ScriptedHost, kind: EventKind, seq: int, about: int) -> None:
    record = event(kind, CLIENT)._replace(host=about, seq=seq, at=pop.now)
    host.core.handle_event(Misses(record.pack(), are_repeated=True), pop.now)


def repeat(pop: ScriptedPop, host: ScriptedHost, *, after_ms: int = 400, seq: int = 1) -> None:
    hear(pop, host, EventKind.REPEATED, seq, after_ms)


def repeat_there(pop: ScriptedPop, host: ScriptedHost, *, seq: int = 1) -> None:
    hear(pop, host, EventKind.REPEATED_THERE, seq, 4)


def repeat_again_and_again(pop: ScriptedPop, host: ScriptedHost) -> None:
    """From the second repetition on, as a client does that hears nothing: 0.6, 1.4 and 3 s after it
    sent the segment first."""
    for after_ms in (400, 800, 1600):
        repeat(pop, host, after_ms=after_ms)
        if after_ms < 1600:
            pop.run(2 * after_ms)


def told(*hosts: ScriptedHost) -> int:
    """By an agent, or by the stack of the first host, where the client arrives."""
    by_agents = sum(isinstance(row, Unserved) for host in hosts for row in host.events)
    return by_agents + hosts[0].answers(CLIENT)


def test_a_client_whose_owner_has_its_segment_is_left_alone() -> None:
    pop, hosts = owned()
    repeat(pop, hosts[0])
    pop.run(2 * pop.timing.silence_ms)
    assert told(*hosts) == 0
    assert hosts[0].owner(CLIENT) == 2


@pytest.mark.parametrize("view", [KernelView.IN_DOUBT, None])
def test_a_client_whose_segments_do_not_reach_the_owner_is_told_in_time(
    view: KernelView | None,
) -> None:
    pop, hosts = owned()
    hosts[1].kernel = None if view is None else {CLIENT: view}  # None: no question comes there
    repeat_again_and_again(pop, hosts[0])
    assert told(*hosts) == 0
    pop.run(1000)
    assert told(*hosts) == 1


def test_a_client_that_goes_on_is_left_alone_though_its_owner_does_not_answer() -> None:
    """A slow owner: its client repeats segments, which arrive, and its answers are lost."""
    pop, hosts = owned()
    hosts[1].kernel = None
    for seq in (1, 2, 3):
        repeat(pop, hosts[0], after_ms=6400, seq=seq)
        pop.run(1600)
        hear(pop, hosts[0], EventKind.GOES_ON, seq + 1, 0)
    pop.run(4 * pop.timing.silence_ms)
    assert told(*hosts) == 0


def test_a_client_that_no_longer_repeats_itself_here_is_left_alone() -> None:
    """The router may send it to another host now, which reaches the owner."""
    pop, hosts = owned()
    hosts[1].kernel = None
    repeat(pop, hosts[0])
    pop.run(4 * pop.timing.silence_ms)
    assert told(*hosts) == 0


def test_a_client_that_repeats_itself_rarely_is_told_before_its_next_repetition() -> None:
    pop, hosts = owned()
    hosts[1].kernel = None
    repeat(pop, hosts[0], after_ms=12_800)
    pop.run(pop.timing.silence_ms - 1000)
    assert told(*hosts) == 0
    pop.run(1500)
    assert told(*hosts) == 1


@pytest.mark.parametrize("apart_ms", [4000, 25_600])
def test_at_a_host_without_an_agent_it_is_told_with_its_next_repetition(apart_ms: int) -> None:
    pop, hosts = owned()
    hosts[1].kernel = None
    repeat_there(pop, hosts[0])
    pop.run(apart_ms)
    assert told(*hosts) == 0
    repeat_there(pop, hosts[0])
    pop.run(500)
    assert told(*hosts) == 1


def test_acknowledgements_between_repeated_data_are_no_progress() -> None:
    """A host without an agent floods both."""
    pop, hosts = owned()
    hosts[1].kernel = None
    for _ in range(3):
        repeat_there(pop, hosts[0], seq=5)  # before its end
        repeat_there(pop, hosts[0], seq=1)
        pop.run(1100)
    pop.run(1000)
    assert told(*hosts) == 1


def test_a_slow_owners_late_answer_counts() -> None:
    pop, hosts = owned()
    hosts[1].kernel = None  # the test answers
    repeat_again_and_again(pop, hosts[0])
    first = next(row for row in hosts[0].events if isinstance(row, QuestionWanted))
    answer = QuestionAnswered(first.nonce, KernelView.FULL)
    hosts[0].core.handle_event(answer, pop.now)
    pop.run(2 * pop.timing.silence_ms)
    assert told(*hosts) == 0


def test_a_client_is_to_try_again_once_its_owner_can_be_reached() -> None:
    pop, hosts = owned()
    hosts[1].kernel = None
    repeat(pop, hosts[0], after_ms=800)
    pop.run(1000)
    assert not any(isinstance(row, TryAgain) for row in hosts[0].events)
    hosts[1].kernel = {CLIENT: KernelView.IN_DOUBT}  # it has the session, but not the segment
    pop.run(1000)
    assert any(isinstance(row, TryAgain) for row in hosts[0].events)
    assert told(*hosts) == 0


def test_it_tries_again_before_it_is_told_though_questions_were_lost() -> None:
    """Three packets in ten are lost between two hosts that live: no reason to end a session."""
    pop, hosts = owned()
    hosts[1].kernel = None
    repeat_again_and_again(pop, hosts[0])
    hosts[1].kernel = {CLIENT: KernelView.IN_DOUBT}
    while not any(isinstance(row, TryAgain) for row in hosts[0].events):
        assert told(*hosts) == 0
        pop.run(50)
    hosts[1].kernel = {CLIENT: KernelView.FULL}
    pop.run(2 * pop.timing.silence_ms)
    assert told(*hosts) == 0


def test_a_client_whose_segments_arrive_after_all_is_left_alone() -> None:
    pop, hosts = owned()
    hosts[1].kernel = {CLIENT: KernelView.IN_DOUBT}
    repeat(pop, hosts[0])
    pop.run(1000)
    hosts[1].kernel = {CLIENT: KernelView.FULL}
    pop.run(2 * pop.timing.silence_ms)
    assert told(*hosts) == 0


def test_a_client_that_never_gets_the_owners_answers_is_told_in_time() -> None:
    """A firewall in front of the owner drops them, for it sees no packet that comes by this host.
    Asked to try again, the client does so at once."""
    pop, hosts = owned()
    repeat_again_and_again(pop, hosts[0])
    assert told(*hosts) == 0
    for _ in range(60):
        seen = len(hosts[0].events)
        pop.run(20)
        if any(isinstance(row, TryAgain) for row in hosts[0].events[seen:]):
            pop.run(1)
            repeat(pop, hosts[0], after_ms=250)
    assert [row.is_received for row in hosts[0].events if isinstance(row, Unserved)] == [True]


def test_a_client_that_gets_the_owners_answer_late_is_left_alone() -> None:
    """Its provider lost them for three seconds. Asked to try again, it has nothing to send."""
    pop, hosts = owned()
    repeat_again_and_again(pop, hosts[0])
    pop.run(4 * pop.timing.silence_ms)
    assert any(isinstance(row, TryAgain) for row in hosts[0].events)
    assert told(*hosts) == 0


def test_a_session_that_its_owner_does_not_have_is_a_miss() -> None:
    pop, hosts = owned()
    hosts[1].kernel = {}
    hosts[2].kernel = {CLIENT: KernelView.FULL}
    repeat(pop, hosts[0])
    pop.run(1000)
    assert told(*hosts) == 0
    assert hosts[0].owner(CLIENT) == 3


def test_a_client_does_not_wait_twice_if_its_owner_is_known_to_be_cut_off_meanwhile() -> None:
    pop, hosts = owned()
    hosts[1].kernel = None
    repeat(pop, hosts[0], after_ms=800)
    hosts[1].runs = hosts[1].up = False
    pop.run(pop.timing.silence_ms + 500)
    assert hosts[0].states(2)[-1] is MemberState.DEAD
    assert told(*hosts) == 1


def test_what_came_before_does_not_shorten_the_wait_of_the_next_request() -> None:
    """A host without an agent flooded an acknowledgement, and nobody answered for its session."""
    pop, hosts = owned()
    hosts[1].kernel = None
    repeat_there(pop, hosts[0], seq=0)
    pop.run(pop.timing.silence_ms)
    hosts[1].runs = hosts[1].up = False
    repeat(pop, hosts[0], seq=1)
    pop.run(2000)
    assert hosts[0].states(2)[-1] is MemberState.DEAD
    repeat(pop, hosts[0], seq=1, after_ms=2000)
    pop.run(250)
    assert told(*hosts) == 0
    pop.run(1500)
    assert told(*hosts) == 1


def test_one_agent_but_not_the_owners_asks_for_a_host_without_one() -> None:
    pop, hosts = owned()
    for host in hosts:
        repeat_there(pop, host)
    pop.run(10)
    questions = [sum(isinstance(row, QuestionWanted) for row in host.events) for host in hosts]
    assert questions == [1, 0, 0]


def test_at_a_host_without_an_agent_a_dead_hosts_client_is_told_and_no_kernel_is_asked() -> None:
    """There may be thousands."""
    pop, (first, owner, _) = owned()
    owner.runs = owner.up = False
    pop.run(2000)
    first.events.clear()
    repeat_there(pop, first)
    pop.run(100)
    assert told(first) == 0  # its host may return
    pop.run(pop.timing.silence_ms)
    kinds = [type(row) for row in first.events if isinstance(row, QuestionWanted | Unserved)]
    assert kinds == [Unserved]


def test_of_more_such_clients_than_can_be_looked_after_one_is_told_when_it_repeats_itself(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(doubts, "REPEATED_MAX", 1)
    pop, (first, owner, _) = owned()
    pop.happens(owner, event(EventKind.OPEN, CLIENT + 1))
    pop.run(500)
    owner.runs = owner.up = False
    pop.run(2000)
    there = [event(EventKind.REPEATED_THERE, CLIENT + one)._replace(host=4) for one in (0, 1)]
    for record in there:
        first.core.handle_event(Misses(record.pack(), are_repeated=True), pop.now)
    pop.run(pop.timing.silence_ms)
    assert told(first) == 1 + first.answers(CLIENT)
    first.core.handle_event(Misses(there[1].pack(), are_repeated=True), pop.now)
    pop.run(1)
    assert told(first) == 2 + first.answers(CLIENT)


MANY = 5000


def owned_by_many() -> tuple[ScriptedPop, list[ScriptedHost]]:
    pop, hosts = owned()
    pop.happens(hosts[1], *(event(EventKind.OPEN, CLIENT + 1 + one) for one in range(MANY)))
    pop.run(2000)
    return pop, hosts


def all_repeat(pop: ScriptedPop, host: ScriptedHost, kind: EventKind) -> None:
    records = (event(kind, CLIENT + 1 + one)._replace(host=400, at=pop.now) for one in range(MANY))
    host.core.handle_event(Misses(b"".join(one.pack() for one in records), True), pop.now)


def test_when_all_clients_of_a_host_repeat_themselves_the_agent_asks_for_some() -> None:
    pop, (first, owner, _) = owned_by_many()
    owner.kernel = dict.fromkeys(range(CLIENT + 1 + MANY), KernelView.FULL)
    first.events.clear()
    all_repeat(pop, first, EventKind.REPEATED)
    pop.run(1000)
    assert sum(isinstance(row, QuestionWanted) for row in first.events) == doubts.REPEATED_BURST


def test_all_clients_of_a_dead_host_that_arrive_at_one_without_an_agent_are_reset_at_once() -> None:
    pop, (first, owner, _) = owned_by_many()
    owner.runs = owner.up = False
    pop.run(pop.timing.silence_ms + 500)
    all_repeat(pop, first, EventKind.REPEATED_THERE)
    pop.run(1)
    assert [row.is_lost for row in first.events if isinstance(row, Unserved)] == [True] * MANY


def test_unknown_sessions_at_a_host_without_an_agent_have_the_larger_budget_of_questions() -> None:
    """That host's table may still have them, so its XDP program resets none."""
    pop, (first, *_) = owned()
    there = (event(EventKind.REPEATED_THERE, CLIENT + 1 + one) for one in range(200))
    first.core.handle_event(Misses(b"".join(one.pack() for one in there), True), pop.now)
    pop.run(1000)
    assert told(first) == 200


def test_who_asks_for_a_host_without_an_agent_serves_the_clients_service() -> None:
    """The program of any other host ends what is flooded, and tells its agent nothing."""
    pop = ScriptedPop()
    lacks = pop.start(1, services={0: HTTP})
    first, second, hung = (pop.start(host) for host in (2, 3, 4))
    pop.run(1500)
    for host in (lacks, first, second, hung):
        host.kernel = {}
    hung.runs = False
    pop.run(pop.timing.silence_ms + 3000)
    for apart_ms in (300, 600, 1200, 2400):
        for host in (first, second):
            repeat_there(pop, host)
        pop.run(apart_ms)
    assert told(first)
    assert not told(second)


def test_a_dead_host_whose_program_answers_again_is_back_without_its_agent() -> None:
    pop, (first, second, _third) = owned()
    second.runs = second.up = False
    pop.run(2000)
    assert first.states(2)[-1] is MemberState.DEAD
    second.up = True
    pop.run(1000)
    assert first.states(2)[-1] is MemberState.SILENT
    assert 2 in first.active()
