# SPDX-License-Identifier: BSD-2-Clause
"""Tests that other processes get each of a node's events, or learn how many they have missed."""

import json
from dataclasses import replace
from ipaddress import ip_address

import pyxdp_gossip as xg
from pyxdp_gossip.api.event_feed import EventFeed
from pyxdp_gossip.api.event_log import EventLog, decode
from pyxdp_gossip.api.members import Versions
from tests.waiting import WAIT_TIMEOUT_S

EVENTS = [
    xg.MemberChanged(2, xg.MemberState.SILENT, ip_address("2001:db8::2"), 6080),
    xg.Synced(partial=True),
    xg.DuplicateHost(False, ("10.8.0.12", 7946)),
    xg.IncompatibleHost(2, ("10.8.0.12", 7946), Versions(2, 3), Versions(1, 1)),
    xg.UnknownService(2, 5),
    xg.InterfaceChanged("eth0", xg.InterfaceState.GONE),
    xg.QueuesChanged("eth0", 4),
    xg.EventsLost(3),
]


def read(log, cursor):
    cursor |= json.loads(json.dumps(log.read(cursor.get("log"), cursor.get("position", 0), 0)))
    return list(map(decode, cursor["events"]))


def test_each_reader_gets_each_type_of_event_once():
    assert set(map(type, EVENTS)) == set(xg.NodeEvent.__args__)
    log, cursors = EventLog(), [{}, {}]
    log.put(EVENTS[1])
    assert [read(log, cursor) for cursor in cursors] == [[], []]
    for event in EVENTS:
        log.put(event)
    assert [read(log, cursor) for cursor in cursors * 2] == [EVENTS, EVENTS, [], []]


def test_reader_that_has_stopped_learns_of_its_loss():
    log, cursor = EventLog(limit=2), {}
    read(log, cursor)
    for event in EVENTS[:7]:
        log.put(event)
    assert read(log, cursor) == [xg.EventsLost(4), EVENTS[0], *EVENTS[5:7]]


def member(host, state):
    return replace(EVENTS[0], host=host, state=xg.MemberState(state))


def test_late_reader_gets_the_active_members_and_then_each_change():
    log, cursor = EventLog(limit=2), {}
    for change in (2, "alive"), (3, "alive"), (4, "alive"), (2, "draining"), (4, "dead"):
        log.put(member(*change))
    assert read(log, cursor) == [member(3, "alive"), member(2, "draining")]
    log.put(member(3, "left"))
    assert read(log, cursor) == [member(3, "left")]


def test_member_that_the_next_agent_does_not_find_has_left():
    def request(_name, _timeout_s, log=None, position=0):
        return (before if log is None else after).read(log, position, 0)

    before, after = EventLog(), EventLog()
    for log, hosts in (before, [2, 3]), (after, [3]):
        for host in hosts:
            log.put(member(host, "alive"))
        log.put(synced := xg.Synced(partial=False))
    queue = EventFeed(lambda: request).queue
    events = [queue.wait(WAIT_TIMEOUT_S) for _ in range(5)]
    queue.close()
    assert events == [*(member(host, "alive") for host in (2, 3, 3)), member(2, "left"), synced]


def test_event_of_a_later_release_is_skipped():
    assert decode({"event": "Unheard"}) is None
