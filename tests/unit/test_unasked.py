# SPDX-License-Identifier: BSD-2-Clause
"""In a storm, clients that were heard once are asked to repeat what they sent."""

from __future__ import annotations

import pytest

from pyxdp_gossip.gossip.events import OutgoingEvent, TablesComplete, TryAgain
from pyxdp_gossip.gossip.records import EVENT, EventKind
from pyxdp_gossip.gossip.unasked import MARGIN_NS, MOST, QUIET_IF_COMPLETE_NS, Unasked
from pyxdp_gossip.units import NS_PER_S
from tests.unit.scripted_pop import event

SILENCE_NS = 5 * NS_PER_S
QUIET_NS = SILENCE_NS // 2 + MARGIN_NS


def miss(client: int) -> bytes:
    return event(EventKind.MISS, client).pack()


def asked(said: list[OutgoingEvent]) -> int:
    """How many clients are to try again."""
    return sum(len(event.records) for event in said if isinstance(event, TryAgain)) // EVENT.size


@pytest.fixture
def said() -> list[OutgoingEvent]:
    return []


@pytest.fixture
def unasked(said: list[OutgoingEvent]) -> Unasked:
    return Unasked(SILENCE_NS, lambda _now: None, said.append)


def test_a_client_that_repeats_itself_is_left_to_the_xdp_program(
    unasked: Unasked, said: list[OutgoingEvent]
) -> None:
    assert unasked.next_timer() is None
    unasked.add([miss(1), miss(2)], 0)
    unasked.add([miss(2)], QUIET_NS // 2)
    unasked.handle_timer(QUIET_NS - 1)
    assert said == []
    assert QUIET_NS < unasked.next_timer() < 2 * QUIET_NS
    unasked.handle_timer(2 * QUIET_NS)
    assert said == [TryAgain(miss(1), are_many=True)]
    assert unasked.next_timer() is None


def test_it_is_asked_sooner_once_the_tables_would_have_its_session(
    said: list[OutgoingEvent],
) -> None:
    times = iter([-1, 0])
    unasked = Unasked(SILENCE_NS, lambda _now: next(times), said.append)
    unasked.add([miss(1)], 0)
    for turn in (1, 2, 3):
        unasked.handle_timer(turn * QUIET_IF_COMPLETE_NS)
    assert said == [TablesComplete(-1), TablesComplete(0), TryAgain(miss(1), are_many=True)]


def test_no_more_clients_are_remembered_than_there_is_room_for(
    unasked: Unasked, said: list[OutgoingEvent]
) -> None:
    unasked.add((miss(client) for client in range(MOST + 9)), 0)
    unasked.handle_timer(QUIET_NS)
    assert asked(said) == MOST
    assert unasked.next_timer() is None
