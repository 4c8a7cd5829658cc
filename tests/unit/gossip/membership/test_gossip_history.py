# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a query for a client's history reaches all hosts, and that their replies return."""

from __future__ import annotations

from ipaddress import ip_address

from pyxdp_gossip.gossip.events import (
    HistoryFound,
    HistoryQueryReceived,
    HistoryReplyReceived,
    HistoryWanted,
)
from pyxdp_gossip.gossip.membership.reports import EVENTS_MAX, HISTORIES_BURST
from pyxdp_gossip.gossip.wire.messages import Anomaly, HistoryQuery
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop

CLIENT = ip_address("203.0.113.9")
VIP = ip_address("198.51.100.1")
QUERY = HistoryQuery(7, 0, 1000, CLIENT)


def anomaly(number: int) -> Anomaly:
    return Anomaly(number, 8, 0, 0, 2, 5000, 443, CLIENT, VIP)


def answer(pop: ScriptedPop, host: ScriptedHost, events: int) -> None:
    (received,) = (event for event in host.events if isinstance(event, HistoryQueryReceived))
    assert received.question == QUERY
    rows = [anomaly(number) for number in range(events)]
    host.core.handle_event(HistoryFound(received.address, 7, 500, rows), pop.now)


def test_history_reply_is_complete_or_keeps_the_latest_events() -> None:
    pop = ScriptedPop()
    one, two, three = pop.start_all(1, 2, 3)
    one.core.handle_event(HistoryWanted(QUERY), pop.now)
    pop.run(20)
    answer(pop, two, 0)
    answer(pop, three, EVENTS_MAX + 5)
    pop.run(100)
    replies = [event for event in one.events if isinstance(event, HistoryReplyReceived)]
    (empty,) = (event.answer for event in replies if event.host == 2)
    assert (empty.parts, empty.begins_ms, empty.events) == (1, 500, ())
    parts = sorted(
        (event.answer for event in replies if event.host == 3), key=lambda reply: reply.part
    )
    assert [part.part for part in parts] == list(range(parts[0].parts))
    assert [row.at_ms for part in parts for row in part.events] == list(range(5, EVENTS_MAX + 5))


def test_history_queries_are_rate_limited() -> None:
    pop = ScriptedPop()
    one, two = pop.start_all(1, 2)
    for _ in range(10 * HISTORIES_BURST):
        one.core.handle_event(HistoryWanted(QUERY), pop.now)
    pop.run(50)
    received = [event for event in two.events if isinstance(event, HistoryQueryReceived)]
    assert HISTORIES_BURST <= len(received) <= HISTORIES_BURST + 1
