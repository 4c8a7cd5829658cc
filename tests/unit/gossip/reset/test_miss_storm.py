# SPDX-License-Identifier: BSD-2-Clause
"""Tests a storm of misses: after a reboot of the POP, each client sends once within a second."""

from __future__ import annotations

import pytest

from pyxdp_gossip.event_records import EventKind, EventRecord, unpack_records
from pyxdp_gossip.gossip.events import Misses, ResetWanted, RetransmitWanted, TablesComplete
from pyxdp_gossip.gossip.reset.admission import DATA_QUERIES_BURST
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop, event

CLIENTS = 6000
STEP_MS = 10
LATEST_MS = 3500


def helped(host: ScriptedHost) -> set[int]:
    """Returns the ports of the clients that were reset, or prompted to retransmit.

    After a prompt, the XDP program sees the client's retransmission.
    """
    records = [event.record for event in host.events if isinstance(event, ResetWanted)]
    records += [event.records for event in host.events if isinstance(event, RetransmitWanted)]
    return {row.client_port for row in unpack_records(b"".join(records))}


@pytest.mark.parametrize("known_for_ms", [0, 3000])
def test_every_client_is_reset_or_prompted_despite_the_query_limit(known_for_ms: int) -> None:
    pop = ScriptedPop()
    first, *others = pop.start_all(1, 2, 3, 4)
    for host in (first, *others):
        host.kernel = {}
    pop.run(known_for_ms)
    each = CLIENTS * STEP_MS // 1000
    for begin in range(1, CLIENTS, each):
        first.core.handle_event(Misses(b"".join(map(miss, range(begin, begin + each)))), pop.now)
        pop.run(STEP_MS)
    pop.run(LATEST_MS - 1000)
    assert len(helped(first)) == CLIENTS


def test_storm_of_data_leaves_queries_for_keepalive_clients() -> None:
    pop = ScriptedPop()
    first, *others = pop.start_all(1, 2, 3, 4)
    for host in (first, *others):
        host.kernel = {}
    pop.run(3000)
    keep_alives = range(CLIENTS, CLIENTS + 250)
    records = [*map(miss, range(1, CLIENTS)), *(miss(port, host=1) for port in keep_alives)]
    first.core.handle_event(Misses(b"".join(records)), pop.now)
    pop.run(1000)
    reset = [
        EventRecord.unpack(event.record) for event in first.events if isinstance(event, ResetWanted)
    ]
    assert {event.client_port for event in reset} >= set(keep_alives)


def test_client_without_data_is_reset_after_a_storm_while_the_tables_were_incomplete() -> None:
    pop = ScriptedPop()
    first, *others = pop.start_all(1, 2, 3, 4)
    for host in (first, *others):
        host.kernel = {}
    window_updates = range(CLIENTS, CLIENTS + 20)
    records = [*map(miss, range(1, CLIENTS)), *(miss(port, host=1) for port in window_updates)]
    first.core.handle_event(Misses(b"".join(records)), pop.now)
    pop.run(LATEST_MS)
    reset = [
        EventRecord.unpack(event.record) for event in first.events if isinstance(event, ResetWanted)
    ]
    assert {event.client_port for event in reset} >= set(window_updates)


def test_short_stalls_do_not_keep_the_tables_incomplete() -> None:
    pop = ScriptedPop()
    first, *_ = pop.start_all(1, 2, 3)
    pop.run(3000)
    first.runs = False
    pop.run(700)
    first.runs = True
    first.core.handle_event(Misses(b"".join(map(miss, range(1, CLIENTS)))), pop.now)
    pop.run(600)
    assert not [event for event in first.events if isinstance(event, TablesComplete)]
    pop.run(400)
    assert [event for event in first.events if isinstance(event, TablesComplete)]


@pytest.mark.parametrize("are_complete", [True, False])
def test_query_limit_for_data_is_higher_while_tables_are_incomplete(
    are_complete: bool,
) -> None:
    """The XDP program then resets no client, so each client depends on the agent."""
    pop = ScriptedPop()
    first, second, third = pop.start_all(1, 2, 3)
    for host in (first, second, third):
        host.kernel = {}
    third.runs = are_complete  # its XDP program answers without the agent
    pop.run(3000)
    clients = 300
    first.core.handle_event(Misses(b"".join(map(miss, range(1, clients + 1)))), pop.now)
    pop.run(1000)
    resets = sum(isinstance(event, ResetWanted) for event in first.events)
    assert resets == (DATA_QUERIES_BURST // 2 if are_complete else clients)


def test_retries_do_not_use_up_the_query_limit_for_data() -> None:
    """The tables look complete when these clients miss, but a host has just crashed."""
    pop = ScriptedPop()
    first, second, third = pop.start_all(1, 2, 3)
    for host in (first, second, third):
        host.kernel = {}
    pop.run(3000)
    third.runs = third.up = False
    clients = DATA_QUERIES_BURST // 2
    first.core.handle_event(Misses(b"".join(map(miss, range(1, clients + 1)))), pop.now)
    pop.run(pop.timing.silence_ms + 1000)
    assert sum(isinstance(event, ResetWanted) for event in first.events) == clients


def miss(port: int, host: int = 0) -> bytes:
    row: EventRecord = event(EventKind.MISS, 5)
    return row._replace(client_port=port, host=host).pack()
