# SPDX-License-Identifier: BSD-2-Clause
"""Tests the owner checks of sessions that close before the check has a verdict."""

from __future__ import annotations

import pytest

from pyxdp_gossip.event_records import EventKind, KernelView
from pyxdp_gossip.gossip.events import (
    Misses,
    ResetWanted,
    RetransmitWanted,
    SocketQueryAnswered,
    SocketQueryWanted,
)
from pyxdp_gossip.units import NS_PER_MS
from tests.unit.gossip.reset.settled_pop import settled
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop, event

CLIENT = 5
REPORTS = [EventKind.MISS, EventKind.RETRANSMIT, EventKind.RETRANSMIT_REMOTE]


def report(pop: ScriptedPop, host: ScriptedHost, kind: EventKind, at: int | None = None) -> None:
    record = event(kind, CLIENT)._replace(at=pop.now if at is None else at)
    host.core.handle_event(Misses(record.pack(), are_repeated=kind != EventKind.MISS), pop.now)


def announce(pop: ScriptedPop, owner: ScriptedHost, *kinds: EventKind) -> None:
    for kind in kinds:
        pop.happens(owner, event(kind, CLIENT))
        pop.run(10)


def count(host: ScriptedHost, kind: type) -> int:
    return sum(isinstance(row, kind) for row in host.events)


@pytest.mark.parametrize("kind", REPORTS)
def test_session_that_is_claimed_and_closed_before_the_query_is_not_reset(kind: EventKind) -> None:
    pop, (first, owner) = settled(1, 2)
    report(pop, first, kind)
    announce(pop, owner, EventKind.CLAIM, EventKind.CLOSE_LINGER)
    pop.run(2 * pop.timing.silence_ms)
    assert count(first, ResetWanted) == 0
    assert count(first, SocketQueryWanted) == count(first, RetransmitWanted) == 0


def test_session_that_closes_before_the_agent_reads_its_miss_is_not_reset() -> None:
    pop, (first, owner) = settled(1, 2)
    missed_at = pop.now
    announce(pop, owner, EventKind.CLAIM, EventKind.CLOSE_LINGER)
    report(pop, first, EventKind.MISS, missed_at)
    pop.run(2 * pop.timing.silence_ms)
    assert count(first, ResetWanted) == 0


def test_session_that_closes_while_the_query_is_in_flight_is_not_reset() -> None:
    pop, (first, owner) = settled(1, 2)
    owner.kernel = None  # The test supplies the reply.
    report(pop, first, EventKind.MISS)
    pop.run(60)
    (query,) = (row for row in first.events if isinstance(row, SocketQueryWanted))
    announce(pop, owner, EventKind.CLAIM, EventKind.CLOSE_LINGER)
    first.core.handle_event(SocketQueryAnswered(query.nonce, KernelView.ABSENT), pop.now)
    pop.run(2 * pop.timing.silence_ms)
    assert count(first, ResetWanted) == 0


@pytest.mark.parametrize("kind", [EventKind.RETRANSMIT, EventKind.RETRANSMIT_REMOTE])
def test_close_during_a_slow_check_prompts_the_client_instead_of_a_reset(kind: EventKind) -> None:
    """The client has probably been served. If it has missed the close, it must not stay quiet."""
    pop, (first, owner) = settled(1, 2)
    announce(pop, owner, EventKind.OPEN)
    owner.kernel = None
    report(pop, first, kind)
    pop.run(1000)
    owner.kernel = {}
    announce(pop, owner, EventKind.CLOSE_LINGER)
    pop.run(2 * pop.timing.silence_ms)
    assert (count(first, ResetWanted), count(first, RetransmitWanted)) == (0, 1)


@pytest.mark.parametrize("kind", REPORTS)
@pytest.mark.parametrize("wraps", [0, 1])
def test_client_that_sends_after_the_close_is_reset_at_once(kind: EventKind, wraps: int) -> None:
    """The table stores its times in milliseconds, modulo 2**32."""
    pop, (first, owner) = settled(1, 2)
    announce(pop, owner, EventKind.OPEN, EventKind.CLOSE_LINGER)
    report(pop, first, kind, pop.now + (wraps << 32) * NS_PER_MS)
    pop.run(60)
    assert count(first, ResetWanted) == 1
