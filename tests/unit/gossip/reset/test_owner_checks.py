# SPDX-License-Identifier: BSD-2-Clause
"""Tests the owner check for clients that retransmit although their segments were forwarded."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from pyxdp_gossip.event_records import EventKind, EventRecord, KernelView
from pyxdp_gossip.gossip.events import (
    MemberState,
    Misses,
    ResetWanted,
    RetransmitWanted,
    SegmentsLost,
    SocketQueryAnswered,
    SocketQueryWanted,
)
from pyxdp_gossip.gossip.reset import admission
from tests.unit.gossip.scripted_pop import HTTP, ScriptedHost, ScriptedPop, event

CLIENT = 5
CLAIM_DELAY_MS = 400
FAILURE_COUNTER = 0xE0  # XG_OWNER_LOSS


def owned() -> tuple[ScriptedPop, list[ScriptedHost]]:
    """Returns a POP of three hosts, in which the second host has the client's session."""
    pop = ScriptedPop()
    hosts = pop.start_all(1, 2, 3)
    for host in hosts:
        host.kernel = {}
    hosts[1].kernel = {CLIENT: KernelView.FULL}
    pop.happens(hosts[1], event(EventKind.OPEN, CLIENT))
    pop.run(pop.timing.silence_ms)
    assert hosts[0].owner(CLIENT) == 2
    return pop, hosts


def report_event(
    pop: ScriptedPop, host: ScriptedHost, kind: EventKind, seq: int, about: int
) -> None:
    record = event(kind, CLIENT)._replace(host=about, seq=seq, at=pop.now)
    host.core.handle_event(Misses(record.pack(), are_repeated=True), pop.now)


def retransmit_here(pop: ScriptedPop, host: ScriptedHost, *, seq: int = 1) -> None:
    report_event(pop, host, EventKind.RETRANSMIT, seq, 0)


def retransmit_remote(pop: ScriptedPop, host: ScriptedHost, *, seq: int = 1) -> None:
    report_event(pop, host, EventKind.RETRANSMIT_REMOTE, seq, 4)


def retransmit_with_backoff(pop: ScriptedPop, host: ScriptedHost) -> None:
    """Retransmits as a client without a reply does: 0.6, 1.4 and 3 s after the first segment."""
    retransmit_here(pop, host)
    for after_ms in (800, 1600):
        pop.run(after_ms)
        retransmit_here(pop, host)


def count(host: ScriptedHost, kind: type) -> int:
    return sum(isinstance(row, kind) for row in host.events)


def reset_count(*hosts: ScriptedHost) -> int:
    """Counts the resets by any agent, and by the stack of `hosts[0]`, where the client arrives."""
    by_agents = sum(isinstance(row, ResetWanted) for host in hosts for row in host.events)
    return by_agents + hosts[0].answers(CLIENT)


def test_a_client_whose_owner_has_its_segment_is_left_alone() -> None:
    pop, hosts = owned()
    retransmit_here(pop, hosts[0])
    pop.run(2 * pop.timing.silence_ms)
    assert reset_count(*hosts) == 0
    assert hosts[0].owner(CLIENT) == 2


@pytest.mark.parametrize("retransmit", [retransmit_here, retransmit_remote])
@pytest.mark.parametrize("view", [KernelView.FULL, KernelView.UNCONFIRMED, None])
def test_retransmitting_client_is_never_reset_while_its_owner_is_alive(
    view: KernelView | None, retransmit: Callable[[ScriptedPop, ScriptedHost], None]
) -> None:
    """If `view` is None, the owner sends gossip but answers no query."""
    pop, hosts = owned()
    hosts[1].kernel = None if view is None else {CLIENT: view}
    for after_ms in (800, 1600, 3200, 6400, *[250] * 20, 12_800):
        retransmit(pop, hosts[0])
        pop.run(after_ms)
    assert count(hosts[0], SocketQueryWanted)
    assert reset_count(*hosts) == 0
    assert hosts[0].owner(CLIENT) == 2


@pytest.mark.parametrize(
    ("at_first", "later", "reports"),
    [
        (KernelView.UNCONFIRMED, KernelView.UNCONFIRMED, 1),
        (KernelView.UNCONFIRMED, KernelView.FULL, 0),
        (KernelView.UNCONFIRMED, None, 0),
        (KernelView.FULL, KernelView.FULL, 0),
        (None, None, 0),
    ],
)
def test_segments_are_reported_lost_only_after_a_whole_grace_period(
    at_first: KernelView | None, later: KernelView | None, reports: int
) -> None:
    pop, (first, owner, _) = owned()
    owner.kernel = None if at_first is None else {CLIENT: at_first}
    retransmit_here(pop, first)
    pop.run(pop.timing.silence_ms - 500)  # the client has already waited for 400 ms
    assert count(first, SegmentsLost) == 0
    owner.kernel = None if later is None else {CLIENT: later}
    pop.run(2 * pop.timing.silence_ms)
    assert count(first, SegmentsLost) == reports


def test_segments_that_another_host_forwards_are_not_reported_lost_here() -> None:
    """This host would blame its own oversized packets, such as QUIC's probes of the path MTU."""
    pop, (first, owner, _) = owned()
    owner.kernel = {CLIENT: KernelView.UNCONFIRMED}
    retransmit_remote(pop, first)
    pop.run(2 * pop.timing.silence_ms)
    assert count(first, SocketQueryWanted)
    assert count(first, SegmentsLost) == 0


def test_segments_are_not_reported_lost_while_the_client_advances() -> None:
    pop, (first, owner, _) = owned()
    owner.kernel = {CLIENT: KernelView.UNCONFIRMED}
    for seq in range(1, 10):
        retransmit_here(pop, first, seq=seq)
        pop.run(pop.timing.silence_ms // 2)
    assert count(first, SegmentsLost) == 0


@pytest.mark.parametrize("view", [KernelView.UNCONFIRMED, None])
def test_queries_stop_after_the_grace_period_and_resume_on_retransmission(
    view: KernelView | None,
) -> None:
    pop, (first, owner, _) = owned()
    owner.kernel = None if view is None else {CLIENT: view}
    retransmit_here(pop, first)
    pop.run(2 * pop.timing.silence_ms)
    first.events.clear()
    pop.run(2 * pop.timing.silence_ms)
    assert count(first, SocketQueryWanted) == 0
    retransmit_here(pop, first)
    pop.run(10)
    assert count(first, SocketQueryWanted) == 1


def test_a_slow_owners_late_answer_ends_the_queries() -> None:
    pop, (first, owner, _) = owned()
    owner.kernel = None  # the test supplies the reply
    retransmit_here(pop, first)
    pop.run(1000)
    query = next(row for row in first.events if isinstance(row, SocketQueryWanted))
    first.core.handle_event(SocketQueryAnswered(query.nonce, KernelView.FULL), pop.now)
    first.events.clear()
    pop.run(2 * pop.timing.silence_ms)
    assert count(first, SocketQueryWanted) == 0


def test_client_is_prompted_to_retransmit_once_its_owner_is_reachable() -> None:
    pop, hosts = owned()
    hosts[1].kernel = None
    retransmit_here(pop, hosts[0])
    pop.run(1000)
    assert not any(isinstance(row, RetransmitWanted) for row in hosts[0].events)
    # The owner has the session, but has not received the segment.
    hosts[1].kernel = {CLIENT: KernelView.UNCONFIRMED}
    pop.run(1000)
    assert any(isinstance(row, RetransmitWanted) for row in hosts[0].events)
    assert reset_count(*hosts) == 0


def test_agentless_hosts_client_is_prompted_if_its_dead_owner_returns() -> None:
    pop, (first, owner, _) = owned()
    owner.runs = owner.up = False
    pop.run(2000)
    assert first.states(2)[-1] is MemberState.DEAD
    retransmit_remote(pop, first)
    pop.run(100)
    # Only a query of kind RETRANSMIT finds out whether the socket has received the segment.
    owner.view_of = lambda row: (  # type: ignore[method-assign]
        KernelView.UNCONFIRMED if row.kind == EventKind.RETRANSMIT else KernelView.FULL
    )
    owner.runs = owner.up = True
    pop.run(1000)
    prompts = [row.records for row in first.events if isinstance(row, RetransmitWanted)]
    assert {EventRecord.unpack(record).seq for record in prompts} == {1}
    assert reset_count(first) == 0


def test_client_gets_no_packet_if_its_owner_has_its_segments() -> None:
    """The owner's replies are lost, or are queued on a slow link."""
    pop, hosts = owned()
    retransmit_with_backoff(pop, hosts[0])
    pop.run(4 * pop.timing.silence_ms)
    assert (count(hosts[0], RetransmitWanted), reset_count(*hosts)) == (0, 0)


def test_session_denied_by_its_owner_becomes_a_miss() -> None:
    pop, hosts = owned()
    hosts[1].kernel = {}
    hosts[2].kernel = {CLIENT: KernelView.FULL}
    retransmit_here(pop, hosts[0])
    pop.run(1000)
    assert reset_count(*hosts) == 0
    assert hosts[0].owner(CLIENT) == 3


def test_client_does_not_wait_twice_if_its_owner_dies_during_the_check() -> None:
    pop, hosts = owned()
    hosts[1].kernel = None
    retransmit_here(pop, hosts[0])
    hosts[1].runs = hosts[1].up = False
    pop.run(pop.timing.silence_ms + 500)
    assert hosts[0].states(2)[-1] is MemberState.DEAD
    assert reset_count(*hosts) == 1


def test_earlier_check_does_not_shorten_the_wait_of_the_next_request() -> None:
    """Earlier, a host without an agent flooded an ACK, and no host answered the query for it."""
    pop, hosts = owned()
    hosts[1].kernel = None
    retransmit_remote(pop, hosts[0], seq=0)
    pop.run(pop.timing.silence_ms)
    hosts[1].runs = hosts[1].up = False
    retransmit_here(pop, hosts[0], seq=1)
    pop.run(2000)
    assert hosts[0].states(2)[-1] is MemberState.DEAD
    retransmit_here(pop, hosts[0], seq=1)
    pop.run(250)
    assert reset_count(*hosts) == 0
    pop.run(1500)
    assert reset_count(*hosts) == 1


def test_only_one_agent_queries_for_a_host_without_an_agent() -> None:
    pop, hosts = owned()
    for host in hosts:
        retransmit_remote(pop, host)
    pop.run(10)
    queries = [sum(isinstance(row, SocketQueryWanted) for row in host.events) for host in hosts]
    assert queries == [1, 0, 0]


def test_agent_queries_for_a_lower_host_whose_agent_has_just_stopped() -> None:
    pop, (first, _, third) = owned()
    first.runs = False
    report_event(pop, third, EventKind.RETRANSMIT_REMOTE, 1, 1)
    pop.run(10)
    assert any(isinstance(row, SocketQueryWanted) for row in third.events)


def test_dead_hosts_client_at_an_agentless_host_is_reset_without_a_query() -> None:
    """There may be thousands of such clients."""
    pop, (first, owner, _) = owned()
    owner.runs = owner.up = False
    pop.run(2000)
    first.events.clear()
    retransmit_remote(pop, first)
    pop.run(100)
    assert reset_count(first) == 0  # the owner may still return
    pop.run(pop.timing.silence_ms)
    kinds = [type(row) for row in first.events if isinstance(row, SocketQueryWanted | ResetWanted)]
    assert kinds == [ResetWanted]


def test_client_beyond_the_check_limit_is_reset_when_it_retransmits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "CHECKS_MAX", 1)
    pop, (first, owner, _) = owned()
    pop.happens(owner, event(EventKind.OPEN, CLIENT + 1))
    pop.run(500)
    owner.runs = owner.up = False
    pop.run(2000)
    there = [
        event(EventKind.RETRANSMIT_REMOTE, CLIENT + offset)._replace(host=4) for offset in (0, 1)
    ]
    for record in there:
        first.core.handle_event(Misses(record.pack(), are_repeated=True), pop.now)
    pop.run(pop.timing.silence_ms)
    assert reset_count(first) == 1 + first.answers(CLIENT)
    first.core.handle_event(Misses(there[1].pack(), are_repeated=True), pop.now)
    pop.run(CLAIM_DELAY_MS)
    assert reset_count(first) == 2 + first.answers(CLIENT)


@pytest.mark.parametrize("outage_ms", range(1600, 3000, 200))
def test_client_is_prompted_soon_after_its_tunnel_returns(outage_ms: int) -> None:
    """The client has backed off, and sends nothing after its third retransmission."""
    pop, (first, owner, _) = owned()
    owner.kernel = {CLIENT: KernelView.UNCONFIRMED}
    pop.tunnel_mtu = lambda *_: 0
    pop.run(600)
    retransmit_here(pop, first)
    pop.run(outage_ms - 600)
    assert count(first, RetransmitWanted) == 0
    pop.tunnel_mtu = lambda *_: 1600
    pop.run(800)
    assert count(first, RetransmitWanted) > 0


def test_death_of_an_unreachable_owner_continues_its_failure() -> None:
    """A new failure would make the XDP program wait again for each client's retransmission."""
    pop, (first, owner, _) = owned()
    pop.tunnel_mtu = lambda *_: 0
    pop.run(2800)
    failure = first.owners.state(2)[1] & FAILURE_COUNTER
    owner.runs = owner.up = False
    pop.run(2000)
    assert (2 in first.active(), first.owners.state(2)[1] & FAILURE_COUNTER) == (False, failure)


def test_client_at_an_agentless_host_may_reuse_the_port_of_a_lost_session() -> None:
    pop, (first, owner, third) = owned()
    owner.runs = owner.up = False
    pop.run(pop.timing.silence_ms + 100)
    retransmit_remote(pop, first)
    pop.run(50)
    pop.happens(third, event(EventKind.OPEN, CLIENT))
    pop.run(2 * CLAIM_DELAY_MS)
    assert (first.owner(CLIENT), count(first, ResetWanted)) == (3, 0)


MANY = 5000


def owned_by_many() -> tuple[ScriptedPop, list[ScriptedHost]]:
    pop, hosts = owned()
    pop.happens(hosts[1], *(event(EventKind.OPEN, CLIENT + 1 + offset) for offset in range(MANY)))
    pop.run(2000)
    return pop, hosts


def all_retransmit(pop: ScriptedPop, host: ScriptedHost, kind: EventKind) -> None:
    records = (
        event(kind, CLIENT + 1 + offset)._replace(host=4, at=pop.now) for offset in range(MANY)
    )
    host.core.handle_event(Misses(b"".join(record.pack() for record in records), True), pop.now)


@pytest.mark.parametrize("kind", [EventKind.RETRANSMIT, EventKind.RETRANSMIT_REMOTE])
def test_queries_are_rate_limited_if_all_clients_retransmit(kind: EventKind) -> None:
    pop, (first, owner, _) = owned_by_many()
    owner.kernel = dict.fromkeys(range(CLIENT + 1 + MANY), KernelView.FULL)
    first.events.clear()
    all_retransmit(pop, first, kind)
    pop.run(1000)
    assert (
        sum(isinstance(row, SocketQueryWanted) for row in first.events)
        == admission.RETRANSMITS_BURST
    )


def test_dead_hosts_clients_at_an_agentless_host_are_all_reset_together() -> None:
    pop, (first, owner, _) = owned_by_many()
    owner.runs = owner.up = False
    pop.run(pop.timing.silence_ms + 500)
    all_retransmit(pop, first, EventKind.RETRANSMIT_REMOTE)
    pop.run(CLAIM_DELAY_MS + 10)  # The simulator charges some time for reading that many records.
    assert [row.is_lost for row in first.events if isinstance(row, ResetWanted)] == [True] * MANY


def test_unknown_sessions_at_an_agentless_host_get_the_higher_query_limit() -> None:
    """That host's table may still list these sessions, so its XDP program resets no client."""
    pop, (first, *_) = owned()
    there = (event(EventKind.RETRANSMIT_REMOTE, CLIENT + 1 + offset) for offset in range(200))
    first.core.handle_event(Misses(b"".join(record.pack() for record in there), True), pop.now)
    pop.run(1000)
    assert reset_count(first) == 200


def test_agent_acting_for_an_agentless_host_must_have_the_service() -> None:
    """On a host without the service, XDP drops the flood and does not notify its agent."""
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
            retransmit_remote(pop, host)
        pop.run(apart_ms)
    assert reset_count(first)
    assert not reset_count(second)


def test_dead_host_becomes_silent_when_its_xdp_program_replies_again() -> None:
    pop, (first, second, _third) = owned()
    second.runs = second.up = False
    pop.run(2000)
    assert first.states(2)[-1] is MemberState.DEAD
    second.up = True
    pop.run(1000)
    assert first.states(2)[-1] is MemberState.SILENT
    assert 2 in first.active()
