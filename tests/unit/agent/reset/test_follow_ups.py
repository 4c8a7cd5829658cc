# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a held client is prompted to send again once its next packet would be reset."""

from __future__ import annotations

from pyxdp_gossip._native import HOLD, RESET, RESET_ON_RETRANSMIT
from pyxdp_gossip.agent.reset.follow_ups import Due, FollowUps
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S
from tests.unit.gossip.scripted_pop import event

GRACE_NS = 3 * NS_PER_S


def lost_client(client: int, host: int = 3) -> bytes:
    return event(EventKind.LOST_CLIENT, client)._replace(host=host).pack()


def due(follow_ups: FollowUps, since_ms: int, until_ms: int) -> dict[int, Due]:
    """Polls every 100 ms, and returns the due clients by the time in milliseconds."""
    found = {ms: follow_ups.pop_due(ms * NS_PER_MS) for ms in range(since_ms, until_ms, 100)}
    return {ms: due_now for ms, due_now in found.items() if due_now}


def test_held_client_is_tickled_twice_after_the_grace_period() -> None:
    follow_ups = FollowUps(GRACE_NS)
    follow_ups.set_policy(3, HOLD, 0)
    follow_ups.add(lost_client(1), 0)
    assert due(follow_ups, 0, 2000) == {}
    follow_ups.set_policy(3, RESET, 2 * NS_PER_S)
    assert due(follow_ups, 2000, 9000) == dict.fromkeys((2300, 3300), Due(lost_client(1), b""))


def test_late_client_is_tickled_once_no_host_has_claimed_it() -> None:
    follow_ups = FollowUps(GRACE_NS)
    follow_ups.set_policy(3, RESET, 0)
    follow_ups.add(lost_client(1), 13 * NS_PER_S)
    assert list(due(follow_ups, 13_000, 20_000)) == [13_600, 14_600]


def test_unconfirmed_client_is_prompted_after_half_the_grace_period() -> None:
    follow_ups = FollowUps(GRACE_NS)
    follow_ups.set_policy(3, RESET_ON_RETRANSMIT, 0)
    follow_ups.add(lost_client(1), 0)
    assert due(follow_ups, 0, 9000) == dict.fromkeys((1500, 2500), Due(b"", lost_client(1)))


def test_follow_up_uses_the_reset_policy_of_the_clients_host() -> None:
    follow_ups = FollowUps(GRACE_NS)
    follow_ups.set_policy(3, HOLD, 0)
    follow_ups.set_policy(4, RESET, 0)
    follow_ups.add(lost_client(1, 4) + lost_client(2, 3) + lost_client(3, 4), 0)
    assert due(follow_ups, 0, 1000) == {600: Due(lost_client(1, 4) + lost_client(3, 4), b"")}


def test_newest_clients_are_tickled_first() -> None:
    follow_ups = FollowUps(GRACE_NS)
    follow_ups.add(lost_client(1), 0)
    follow_ups.add(lost_client(2), 1)
    follow_ups.set_policy(3, RESET, NS_PER_S)
    assert {batch.to_tickle for batch in due(follow_ups, 0, 9000).values()} == {
        lost_client(2) + lost_client(1)
    }


def test_the_clients_of_a_host_that_came_back_in_time_are_forgotten() -> None:
    follow_ups = FollowUps(GRACE_NS)
    follow_ups.set_policy(3, HOLD, 0)
    follow_ups.add(lost_client(1), 0)
    assert due(follow_ups, 0, 64_000) == {}
    follow_ups.set_policy(3, RESET, 0)
    assert due(follow_ups, 64_000, 70_000) == {}


def test_clients_that_no_table_has_are_due_at_once() -> None:
    follow_ups = FollowUps(GRACE_NS)
    follow_ups.add_unowned(lost_client(1))
    follow_ups.add_unowned(lost_client(2))
    assert due(follow_ups, 0, 9000) == {0: Due(b"", lost_client(1) + lost_client(2))}


def test_held_clients_are_prompted_once_as_soon_as_their_host_is_back() -> None:
    follow_ups = FollowUps(GRACE_NS)
    follow_ups.add(lost_client(1, 3) + lost_client(2, 4), 0)
    follow_ups.on_host_returned(3)
    assert due(follow_ups, 0, 9000) == {0: Due(lost_client(1, 3), lost_client(1, 3))}
