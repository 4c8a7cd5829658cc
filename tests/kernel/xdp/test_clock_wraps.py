# SPDX-License-Identifier: BSD-2-Clause
"""Tests the BPF programs at the uptimes and ages at which their short timestamps wrap."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest

from pyxdp_gossip._native.structs import codec_of
from pyxdp_gossip.agent.dataplane.runtime.arrivals import pop_arrivals
from pyxdp_gossip.agent.formats.hand_off_rules import ListenerLookup, Refusal
from pyxdp_gossip.units import NS_PER_MS
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import CLIENTS, PEER, State, session_key
from tests.kernel import dataplane_fixture, udp_host
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest, make_pair, own_namespaces
from tests.kernel.namespaces import connect
from tests.kernel.udp_host import SERVER_ID, Answering, answering_host, short

SLOT = TCP_SLOTS[4]
WRAP_MS = 1 << 32
DAY_S = 86_400
PASSED_UNIT_NS = 1 << 30  # PASSED_TIME of csrc/packet/reset_rules.h

host, answering = dataplane_fixture.frozen_host, udp_host.answering
_ports = itertools.count(53_000)


@pytest.fixture(scope="module")
def loaded() -> Iterator[Answering]:
    with own_namespaces() as make, answering_host(make_pair(make, connect)[0]) as made:
        yield made


@pytest.fixture(params=[-50, 0, WRAP_MS // 2 - 50], ids=["across 0", "at 0", "across the sign"])
def start_ms(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def draining(host: HostUnderTest) -> Iterator[HostUnderTest]:
    rules = host.plane.maps.hand_off
    rules.set_listener(SLOT, ListenerLookup.IGNORED, is_gone=False)
    rules.set_refusal(SLOT, Refusal.DRAINING)
    rules.set_takers(SLOT, [PEER], ())
    rules.switch(True)
    yield host
    rules.switch(False)


def advance_to(host: HostUnderTest, stamp: int, unit_ns: int = NS_PER_MS, bits: int = 32) -> None:
    """Advances the clock to the next time at which a timestamp has the value `stamp`."""
    following = host.clock.now_ns // unit_ns + 1
    host.clock.set((following + (stamp - following) % (1 << bits)) * unit_ns)
    host.set_agent(True)


def send(
    host: HostUnderTest, flags: str, port: int, after_s: float = 0, client: IPv4Address = CLIENTS[4]
) -> str:
    """Runs a segment after a pause, and returns its verdict."""
    host.clock.advance(after_s)
    host.set_agent(True)
    header = ip(4)
    header.src = str(client)
    return host.run(bytes(ethernet() / header / tcp(State.ABSENT, flags, sport=port))).ending


def test_miss_is_reported_once_in_100_ms(host: HostUnderTest, start_ms: int) -> None:
    port = next(_ports)
    advance_to(host, start_ms)
    host.packet_events()
    for after_s, events in ((0, 1), (0, 0), (0.099, 0), (0.001, 1), (30 * DAY_S, 1)):
        assert send(host, "A", port, after_s) == "miss_flooded"
        assert len(host.packet_events()) == events, after_s


def test_segments_follow_a_hand_off_for_1500_ms(draining: HostUnderTest, start_ms: int) -> None:
    port = next(_ports)
    advance_to(draining, start_ms)
    assert send(draining, "S", port) == "handed_off"
    endings = [send(draining, "A", port, after_s) for after_s in (0, 1.499, 0.001)]
    assert endings == ["handed_off", "handed_off", "miss_flooded"]


def test_handed_off_syn_stays_at_its_second_retransmission(
    draining: HostUnderTest, start_ms: int
) -> None:
    port = next(_ports)
    advance_to(draining, start_ms)
    endings = [send(draining, "S", port, after_s) for after_s in (0, 0, 0.899, 0.001, 0.9)]
    assert endings == ["handed_off"] * 4 + ["passed_no_taker"]


@pytest.mark.parametrize(("idle_s", "is_recent"), [(9, True), (11, False), (30 * DAY_S, False)])
def test_hand_off_is_recent_for_ten_seconds(
    draining: HostUnderTest, start_ms: int, idle_s: int, is_recent: bool
) -> None:
    """While a hand-off is recent, no stray takes the fast path."""
    advance_to(draining, start_ms)
    assert send(draining, "S", next(_ports)) == "handed_off"
    assert send(draining, "A", State.OTHER.client_port, idle_s) == "stray_forwarded"
    table = draining.plane.maps.by_name["hand_off"].contents()
    (at_ms,) = codec_of("xg_hand_off", "handed_off_at_ms").unpack_from(table)
    assert bool(at_ms) is is_recent


def test_steady_address_stays_ignored(draining: HostUnderTest, start_ms: int) -> None:
    checker, is_client = IPv4Address("198.18.0.0") + next(_ports), []
    advance_to(draining, start_ms - 7000)
    pop_arrivals(draining.plane.maps.arrivals)
    for after_s in (*[1] * 12, 30 * DAY_S):
        send(draining, "S", next(_ports), after_s, checker)
        is_client.append(pop_arrivals(draining.plane.maps.arrivals)[1])
    assert is_client == [True] * 4 + [False] * 8 + [True]


@pytest.mark.parametrize("stamp", [-1, 0, (1 << 15) - 1])
def test_session_is_passed_for_a_reset_within_one_unit_of_time(
    host: HostUnderTest, stamp: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host, "remembers_syns", True)
    port, seq = next(_ports), tcp(State.ABSENT, "A").seq
    advance_to(host, stamp - 1, PASSED_UNIT_NS, bits=16)
    agents_now = host.clock.now_ns + PASSED_UNIT_NS  # The coarse clock may be a unit behind.
    key = session_key(CLIENTS[4], port, SLOT)
    host.plane.maps.lost_clients.pass_to_stack(4, key, seq, agents_now)
    for ending in ["passed_known"] * 3 + ["miss_flooded"]:
        assert send(host, "A", port) == ending
        host.clock.set(host.clock.now_ns + PASSED_UNIT_NS)


@pytest.mark.parametrize(
    ("gap_s", "is_session"),
    [(0.01, False), (0.999, False), (1, True), (60, False), (30 * DAY_S, False)],
)
def test_udp_session_needs_a_second_exchange_within_a_minute(
    answering: Answering, start_ms: int, gap_s: float, is_session: bool
) -> None:
    port = answering.new_client()
    advance_to(answering, start_ms)
    answering.answer(b"an answer", port, 6)
    answering.clock.advance(gap_s)
    answering.set_agent(True)
    answering.arrives(b"a question", port, 6)
    answering.answer(b"an answer", port, 6)
    assert answering.claims() == ([port] if is_session else [])


@pytest.mark.parametrize(
    "age_ms",
    [WRAP_MS // 2 - 50, WRAP_MS * 3 // 4, WRAP_MS - 60_000, WRAP_MS - 50, WRAP_MS, WRAP_MS + 50],
)
def test_old_unclaimed_udp_client_is_flooded_once_a_minute(
    answering: Answering, age_ms: int
) -> None:
    """After a long silence, the port may belong to a new client of another host."""
    port, began_ns = answering.new_client(), answering.clock.now_ns

    def endings_at(*ages_ms: int) -> Iterator[str]:
        for at_ms in ages_ms:
            answering.clock.set(began_ns + at_ms * NS_PER_MS)
            answering.set_agent(True)
            yield answering.arrives(short(SERVER_ID), port)

    flood, passed = "miss_flooded", "passed_unowned"
    assert list(endings_at(0, 600_000)) == [flood, passed]
    later = endings_at(age_ms, age_ms, age_ms + 59_998, age_ms + 60_000)
    assert list(later) == [flood, passed, passed, flood]
