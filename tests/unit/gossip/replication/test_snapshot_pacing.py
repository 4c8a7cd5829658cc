# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a joining host paces its snapshot requests, so that they fit its socket buffer."""

from __future__ import annotations

from itertools import pairwise

import pytest

from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.replication import snapshot_client
from tests.unit.gossip.scripted_pop import LARGE, MS, ScriptedHost, ScriptedPop, event

SESSIONS = 1200  # eight datagrams, which is less than one burst
NEWCOMER = "10.8.0.9"
SNAPSHOT = 3  # the datagram type of snapshots
SOCKET_DELAY_MS = 40  # the time that a datagram waits in the newcomer's socket


def limit_window(monkeypatch: pytest.MonkeyPatch, datagrams: int) -> None:
    """Makes the window the only rule, so that a snapshot that exceeds it is requested alone."""
    monkeypatch.setattr(snapshot_client, "IN_FLIGHT_MAX", datagrams)
    monkeypatch.setattr(snapshot_client, "STREAMS_MIN", 1)


def filled(*ids: int) -> tuple[ScriptedPop, list[ScriptedHost]]:
    """Returns a POP of synced hosts, each of which has `SESSIONS` sessions."""
    pop = ScriptedPop()
    hosts = pop.start_all(*ids)
    for number, host in enumerate(hosts):
        clients = range(number * SESSIONS, (number + 1) * SESSIONS)
        pop.happens(host, *(event(EventKind.OPEN, client) for client in clients))
    pop.run(200)
    return pop, hosts


def slow_newcomer(pop: ScriptedPop) -> tuple[ScriptedHost, dict[str, int]]:
    """Starts host 9, whose snapshot datagrams are delayed as by a full socket.

    Returns the host, and a dict that receives the time at which each host's snapshot began.
    """
    begins: dict[str, int] = {}

    def delay(source: str, target: str, data: bytes) -> int:
        if target != NEWCOMER or data[1] & 0x7F != SNAPSHOT:
            return 0
        begins.setdefault(source, pop.now // MS)
        return SOCKET_DELAY_MS

    pop.delay = delay
    return pop.start(9), begins


def pauses(begins: dict[str, int]) -> list[int]:
    """Returns the milliseconds between the starts of consecutive snapshots."""
    return [later - earlier for earlier, later in pairwise(begins.values())]


def has_all_sessions(newcomer: ScriptedHost, hosts: int) -> bool:
    owners = [newcomer.owner(client) for client in range(hosts * SESSIONS)]
    return owners == [1 + client // SESSIONS for client in range(hosts * SESSIONS)]


def joins_four() -> tuple[ScriptedHost, list[int]]:
    """Joins a slow newcomer to four hosts, and returns it with the pauses between snapshots."""
    pop, _hosts = filled(1, 2, 3, 4)
    newcomer, begins = slow_newcomer(pop)
    pop.run(1000)
    assert newcomer.synced() == [False]
    assert has_all_sessions(newcomer, 4)
    assert len(begins) == 4
    return newcomer, pauses(begins)


def test_snapshots_that_exceed_the_window_are_requested_in_sequence(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limit_window(monkeypatch, 10)
    newcomer, between = joins_four()
    assert all(pause >= SOCKET_DELAY_MS for pause in between)
    counters = newcomer.core.counters
    assert (counters.shards_received, counters.shards_retried, counters.pulls_cut) == (4, 0, 0)


def test_two_large_snapshots_are_requested_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_client, "IN_FLIGHT_MAX", 1)
    _newcomer, between = joins_four()
    assert [pause >= SOCKET_DELAY_MS // 2 for pause in between] == [False, True, False]


def test_snapshots_that_fit_the_window_are_requested_together() -> None:
    _newcomer, between = joins_four()
    assert all(pause < SOCKET_DELAY_MS for pause in between)


def test_next_snapshot_is_requested_before_the_previous_is_complete(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each received datagram frees capacity, even if its snapshot is not complete."""
    limit_window(monkeypatch, 12)
    pop, _hosts = filled(1, 2)
    newcomer, begins = slow_newcomer(pop)
    pop.loses = lambda source, target, data: (
        # These short datagrams are the end markers.
        target == NEWCOMER and data[1] & 0x7F == SNAPSHOT and len(data) < 100
    )
    pop.run(250)
    assert set(begins) == {"10.8.0.1", "10.8.0.2"}
    assert newcomer.core.counters.shards_received == 0


def test_queued_snapshot_is_not_requested_again() -> None:
    """A snapshot that is queued in the socket is not lost while other snapshots still arrive."""
    pop, _hosts = filled(1, 2, 3, 4)
    late = {"10.8.0.1": 250, "10.8.0.2": 500, "10.8.0.3": 750, "10.8.0.4": 1000}
    pop.delay = lambda source, target, data: (
        late[source] if target == NEWCOMER and data[1] & 0x7F == SNAPSHOT else 0
    )
    newcomer = pop.start(9)
    pop.run(1500)
    assert newcomer.synced() == [False]
    assert newcomer.core.counters.shards_retried == 0


def test_host_that_dies_before_its_snapshot_blocks_no_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limit_window(monkeypatch, 1)
    pop, hosts = filled(1, 2, 3)
    newcomer, begins = slow_newcomer(pop)
    while not begins:
        pop.run(0.5)
    dying = next(host for host in hosts if host.address not in begins)
    dying.runs = dying.up = False
    pop.run(2000)
    assert newcomer.synced() == [False]
    assert newcomer.states(hosts.index(dying) + 1)[-1] is MemberState.DEAD


def test_lost_snapshot_blocks_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_window(monkeypatch, 1)
    pop, _hosts = filled(1, 2, 3, 4)
    newcomer, _begins = slow_newcomer(pop)
    pop.loses = lambda source, _target, data: (
        source == "10.8.0.2" and data[1] & 0x7F == SNAPSHOT
    )  # for example, because they exceed a link's MTU
    pop.run(2000)
    assert newcomer.core.counters.shards_received == 3
    pop.loses = lambda _source, _target, _data: False
    pop.run(2500)
    assert newcomer.synced() == [False]
    assert has_all_sessions(newcomer, 4)


def test_snapshot_of_a_frozen_agent_is_requested_when_it_resumes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limit_window(monkeypatch, 1)
    pop, hosts = filled(1, 2, 3)
    newcomer, begins = slow_newcomer(pop)
    while not begins:
        pop.run(0.5)
    frozen = next(host for host in hosts if host.address not in begins)
    frozen.runs = False  # its XDP program still answers probes
    pop.run(2000)
    assert newcomer.synced() == [False]
    assert frozen.address not in begins
    frozen.runs = True
    pop.run(1000)
    assert has_all_sessions(newcomer, 3)


def test_join_is_partial_until_the_table_has_the_sessions_that_it_refused() -> None:
    pop, (host,) = filled(1)
    newcomer = pop.start(9, size=LARGE._replace(buckets=64))
    pop.run(1500)
    assert newcomer.table.refused
    assert newcomer.synced() == [True]
    pop.run(5000)
    assert newcomer.synced() == [True]
    pop.happens(host, *(event(EventKind.CLOSE, client) for client in range(SESSIONS)))
    pop.run(5000)
    assert newcomer.synced() == [True, False]
