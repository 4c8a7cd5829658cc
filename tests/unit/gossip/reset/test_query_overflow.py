# SPDX-License-Identifier: BSD-2-Clause
"""Tests that, in a storm of misses, quiet clients are prompted once the tables are complete."""

from __future__ import annotations

from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import OutgoingEvent, RetransmitWanted, TablesComplete
from pyxdp_gossip.gossip.reset.overflow import (
    CHECK_INTERVAL_NS,
    CLIENTS_MAX,
    QUIET_NS,
    RETAIN_NS,
    QueryOverflow,
)
from tests.unit.gossip.scripted_pop import event


def miss(client: int) -> bytes:
    return event(EventKind.MISS, client).pack()


class Storm:
    """A `QueryOverflow` for which the test controls whether the tables are complete."""

    def __init__(self) -> None:
        self.events: list[OutgoingEvent] = []
        self._as_of: int | None = None
        self.overflow = QueryOverflow(lambda _now: self._as_of, self.events.append)

    def prompted(self, now: int, *, complete_as_of: int | None) -> bytes:
        """Runs the timer, and returns the records of the clients that it prompts."""
        self._as_of = complete_as_of
        self.events.clear()
        self.overflow.handle_timer(now)
        return b"".join(
            event.records for event in self.events if isinstance(event, RetransmitWanted)
        )


def test_client_is_prompted_only_if_the_tables_cover_its_session() -> None:
    storm = Storm()
    assert storm.overflow.next_timer() is None
    storm.overflow.add([miss(1)], 0)
    storm.prompted(RETAIN_NS // 2, complete_as_of=None)
    assert storm.events == []
    storm.prompted(storm.overflow.next_timer(), complete_as_of=-1)
    assert storm.events == [TablesComplete(-1)]
    storm.prompted(storm.overflow.next_timer(), complete_as_of=0)
    assert storm.events == [TablesComplete(0), RetransmitWanted(miss(1), are_many=True)]
    assert storm.overflow.next_timer() is None


def test_a_client_is_prompted_only_when_it_has_been_quiet() -> None:
    storm = Storm()
    storm.overflow.add([miss(1), miss(2)], 0)
    storm.overflow.add([miss(1)], QUIET_NS // 2)
    times = QUIET_NS - CHECK_INTERVAL_NS, QUIET_NS, 2 * QUIET_NS
    assert [storm.prompted(now, complete_as_of=now) for now in times] == [b"", miss(2), miss(1)]


def test_a_client_is_forgotten_if_the_tables_stay_incomplete() -> None:
    storm = Storm()
    storm.overflow.add([miss(1)], 0)
    storm.overflow.add([miss(2)], 1)
    assert storm.prompted(RETAIN_NS, complete_as_of=None) == b""
    assert storm.prompted(2 * RETAIN_NS, complete_as_of=RETAIN_NS) == miss(2)
    assert storm.overflow.next_timer() is None


def test_number_of_remembered_clients_is_bounded() -> None:
    storm = Storm()
    storm.overflow.add(map(miss, range(CLIENTS_MAX + 9)), 0)
    assert storm.prompted(QUIET_NS, complete_as_of=0) == b"".join(map(miss, range(CLIENTS_MAX)))
    assert storm.overflow.next_timer() is None
