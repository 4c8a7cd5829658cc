# SPDX-License-Identifier: BSD-2-Clause
"""Tests UDP sessions, which are found from the host's replies, adopted, and closed when idle."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from ipaddress import ip_address

import pytest

from pyxdp_gossip._native import pack_event
from pyxdp_gossip.agent.sessions.lookup import OwnSessions
from pyxdp_gossip.agent.sessions.udp import IDLE_MIN_S, UdpSessions
from pyxdp_gossip.event_records import EventKind, unpack_records
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S

SERVICES = {
    4: Service("198.51.100.1", 443, "udp", sessions="quic"),
    5: Service("2001:db8:100::1", 51820, "udp", sessions="datagrams"),
    6: Service("198.51.100.1", 443, "tcp"),
}
IDLE_NS = IDLE_MIN_S * NS_PER_S
CLIENTS = {4: ip_address("203.0.113.9"), 5: ip_address("2001:db8:c::9")}


class FakeClientMap:
    """A fake BPF map of UDP clients, backed by a dict."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def each_key(self) -> Iterator[bytes]:
        yield from list(self.values)

    def lookup(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def delete(self, key: bytes) -> bool:
        return self.values.pop(key, None) is not None

    def answer(self, sessions: UdpSessions, at: int) -> None:
        """Records a reply to the client of every session, at the time `at`."""
        for session in list(sessions._check_at):
            self.values[sessions._key(session)] = at.to_bytes(8, sys.byteorder)


def claim(slot: int, port: int) -> bytes:
    client = CLIENTS[slot] if slot in CLIENTS else CLIENTS[4]
    address = client.packed.ljust(16, b"\0")
    return pack_event(EventKind.CLAIM, client.version, slot, port.to_bytes(2), address, 0)


@pytest.fixture
def memory() -> FakeClientMap:
    return FakeClientMap()


@pytest.fixture
def sessions(memory: FakeClientMap) -> UdpSessions:
    made = UdpSessions(lambda: memory, SERVICES, 1)  # type: ignore[arg-type]
    made.add([claim(4, 1000), claim(5, 2000), claim(6, 3000)], 0)
    return made


def test_only_udp_sessions_are_tracked(sessions: UdpSessions) -> None:
    slots = {service: slot for slot, service in SERVICES.items()}
    _, listed = OwnSessions(slots, (), sessions.sessions()).select()
    assert list(map(str, listed)) == [
        "udp 203.0.113.9:1000 -> 198.51.100.1:443",
        "udp [2001:db8:c::9]:2000 -> [2001:db8:100::1]:51820",
    ]


def test_session_expires_without_replies_for_the_idle_time(
    sessions: UdpSessions, memory: FakeClientMap
) -> None:
    memory.answer(sessions, 0)
    assert sessions.poll(IDLE_NS // 2 - 1) == b""
    memory.answer(sessions, IDLE_NS // 2)
    for now in (IDLE_NS // 2, IDLE_NS, IDLE_NS + IDLE_NS // 2 - 1):
        assert sessions.poll(now) == b""
    ended = unpack_records(sessions.poll(2 * IDLE_NS))
    assert [(event.kind, event.slot, event.client_port) for event in ended] == [
        (EventKind.CLOSE, 4, 1000), (EventKind.CLOSE, 5, 2000),
    ]  # fmt: skip
    assert (len(sessions), memory.values) == (0, {})


def test_new_agent_adopts_the_active_sessions(sessions: UdpSessions, memory: FakeClientMap) -> None:
    memory.answer(sessions, IDLE_NS)
    later = UdpSessions(lambda: memory, SERVICES, 1)  # type: ignore[arg-type]
    found = unpack_records(later.initial_sessions(IDLE_NS + 1))
    assert {(event.kind, event.slot, event.client) for event in found} == {
        (EventKind.OPEN, slot, client) for slot, client in CLIENTS.items()
    }
    assert later.sessions() == sessions.sessions()
    idle = UdpSessions(lambda: memory, SERVICES, 1)  # type: ignore[arg-type]
    assert idle.initial_sessions(3 * IDLE_NS) == b""


def test_a_drain_ends_busy_sessions_after_the_idle_time(
    sessions: UdpSessions, memory: FakeClientMap
) -> None:
    sessions.set_draining(True, 5)
    sessions.set_draining(True, IDLE_NS // 2)  # a repeated command does not postpone the end
    memory.answer(sessions, IDLE_NS)
    assert sessions.poll(IDLE_NS + 4) == b""
    assert not sessions.is_drained(IDLE_NS + 4)
    ended = unpack_records(sessions.poll(IDLE_NS + 5))
    assert [(event.kind, event.client_port) for event in ended] == [
        (EventKind.CLOSE, 1000), (EventKind.CLOSE, 2000),
    ]  # fmt: skip
    assert sessions.is_drained(IDLE_NS + 5)
    assert (len(sessions), memory.values) == (0, {})


def test_an_undrain_keeps_the_sessions(sessions: UdpSessions, memory: FakeClientMap) -> None:
    sessions.set_draining(True, 0)
    sessions.set_draining(False, 1)
    memory.answer(sessions, 2 * IDLE_NS)
    assert sessions.poll(2 * IDLE_NS) == b""
    assert not sessions.is_drained(2 * IDLE_NS)
    assert len(sessions) == 2
