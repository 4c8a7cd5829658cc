# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the agent finds exactly the recently forwarded clients in the XDP program's cache."""

from __future__ import annotations

import itertools

import pytest
from scapy.packet import Raw

from pyxdp_gossip.agent.dataplane.maps.forwarded_clients import recently_forwarded
from pyxdp_gossip.event_records import each_key
from pyxdp_gossip.units import NS_PER_S
from tests.golden.packets import ethernet, ip, tcp
from tests.golden.world import CLIENTS, OWN_HOST, PEER, State, session_key
from tests.kernel import dataplane_fixture
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest
from tests.model.data_path import Entry

TOP_BIT = 1 << 31
OTHERS = 100_000
TICK_S = 0.04  # This is two ticks of the cache's clock.

_ports = itertools.count(20_000)

host = dataplane_fixture.frozen_host


@pytest.fixture(params=[4, 6])
def family(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture(autouse=True)
def _cache_is_used(host: HostUnderTest) -> None:
    host.remembers_segments = True


def opened(host: HostUnderTest, family: int, owner: int = PEER) -> tuple[int, bytes]:
    """Returns the client's port and the key of a new session."""
    port = next(_ports)
    host.put(CLIENTS[family], port, TCP_SLOTS[family], Entry(owner))
    return port, session_key(CLIENTS[family], port, TCP_SLOTS[family])


def send(host: HostUnderTest, family: int, port: int, seq: int, ack: int, data: bytes) -> str:
    segment = tcp(State.ABSENT, "A", sport=port)
    segment.seq, segment.ack = seq, ack
    return host.run(bytes(ethernet() / ip(family) / segment / Raw(data))).ending


def found(
    host: HostUnderTest, family: int, keys: list[bytes], now: int
) -> list[tuple[bytes, int, int]]:
    return list(recently_forwarded(host.plane.maps.by_name, family, lambda _tags: keys, now))


def test_only_forwarded_sessions_are_found_with_their_top_bits(
    host: HostUnderTest, family: int
) -> None:
    expected = []
    numbers = (TOP_BIT - 1, TOP_BIT)
    for seq, ack, data in itertools.product(numbers, numbers, (b"data", b"")):
        port, key = opened(host, family)
        assert send(host, family, port, seq, ack, data) == "stray_forwarded"
        expected.append((key, seq & TOP_BIT, ack & TOP_BIT))
    _, idle = opened(host, family)
    port, own = opened(host, family, OWN_HOST)
    assert send(host, family, port, 1, 2, b"data") != "stray_forwarded"
    others = [
        session_key(CLIENTS[family] + 1 + number // 50_000, number % 50_000, TCP_SLOTS[family])
        for number in range(OTHERS)
    ]
    keys = [idle, own, *others, *(key for key, _, _ in expected)]
    assert found(host, family, keys, host.clock.now_ns) == expected


@pytest.mark.parametrize(("first", "last"), [(b"data", b""), (b"", b"data")])
def test_cached_numbers_are_those_of_the_last_segment(
    host: HostUnderTest, family: int, first: bytes, last: bytes
) -> None:
    """Data segments and pure ACKs have separate cache entries."""
    port, key = opened(host, family)
    send(host, family, port, TOP_BIT - 4, TOP_BIT - 4, first)
    host.clock.advance(TICK_S)
    send(host, family, port, TOP_BIT, TOP_BIT, last)
    assert found(host, family, [key], host.clock.now_ns) == [(key, TOP_BIT, TOP_BIT)]


def test_session_is_found_for_a_minute(host: HostUnderTest, family: int) -> None:
    port, key = opened(host, family)
    before = host.clock.now_ns
    send(host, family, port, 1, 2, b"data")
    assert found(host, family, [key], before + 59 * NS_PER_S) == [(key, 0, 0)]
    assert found(host, family, [key], host.clock.now_ns + 61 * NS_PER_S) == []


def test_scan_by_tags_leaves_out_the_sessions_that_were_not_forwarded(
    host: HostUnderTest, family: int
) -> None:
    (port, key), (_, idle) = opened(host, family), opened(host, family)
    send(host, family, port, 1, 2, b"data")
    scanned: list[bytes] = []

    def scan(tags: bytes) -> list[bytes]:
        keys, _cursor = host.plane.maps.tables[family]._scan([PEER], 0, False, tags)
        scanned.extend(each_key(keys, family))
        return scanned

    maps = host.plane.maps.by_name
    assert (key, 0, 0) in recently_forwarded(maps, family, scan, host.clock.now_ns)
    assert idle not in scanned
