# SPDX-License-Identifier: BSD-2-Clause
"""Tests the rate limits on replies to one sender, and that they never hinder a correct join."""

from __future__ import annotations

from itertools import pairwise

from pyxdp_gossip.config.timing import PRESETS, Timing
from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.state.rate_limit import KeyedTokenBucket
from pyxdp_gossip.gossip.wire.codec import encode_message
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import DigestRequest, Hello, Message, PullBuckets
from pyxdp_gossip.units import NS_PER_S
from tests.unit.gossip.scripted_pop import MS, ScriptedHost, ScriptedPop, event

LAN = PRESETS["lan"]
ALL_BUCKETS = bytes([255]) * 128


def storm(
    pop: ScriptedPop, source: ScriptedHost, target: ScriptedHost, message: Message, count: int
) -> None:
    """Delivers `count` authentic datagrams from `source` at once, bypassing its core."""
    for _ in range(count):
        data = source.envelope.seal(DatagramType.MEMBERSHIP, encode_message(message))
        target.core.receive_datagram(data, (source.address, 7946), pop.now)


def test_limits_match_the_docstrings() -> None:
    assert LAN.hellos_per_s == 4 * 1000 // 100 == 40
    assert LAN.bucket_pulls_per_s == 1000 // (2 * 100) == 5
    assert Timing(digest_retry_ms=60_000).bucket_pulls_per_s == 1


def test_keyed_token_bucket_is_per_key_with_lru_eviction() -> None:
    buckets = KeyedTokenBucket(10, 2, 2)
    assert [buckets.consume("a", 0) for _ in range(3)] == [True, True, False]
    assert [buckets.consume("b", 0) for _ in range(3)] == [True, True, False]
    assert buckets.consume("a", NS_PER_S // 10)
    assert buckets.consume("c", NS_PER_S // 10)  # This evicts "b", the least recently used key.
    assert not buckets.consume("a", NS_PER_S // 10)
    # A bucket that was kept would have only one token by now.
    assert [buckets.consume("b", NS_PER_S // 10) for _ in range(3)] == [True, True, False]


def test_hello_storm_is_rate_limited_and_does_not_block_other_hosts() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    before = first.core.counters.datagrams_out
    storm(pop, second, first, Hello(7, True), 500)
    pop.run(20)
    # Each HELLO gets a WELCOME and a service list. The rest are a few heartbeats, and the one
    # snapshot that was requested last.
    assert first.core.counters.datagrams_out - before <= 2 * LAN.hellos_per_s + 10
    assert first.core.counters.hellos_refused == 500 - LAN.hellos_per_s
    third = pop.start(3)
    pop.run(600)
    assert third.synced() == [False]
    storm(pop, second, first, Hello(7, False), 500)
    # The token bucket has refilled in the meantime.
    assert first.core.counters.hellos_refused < 1000 - LAN.hellos_per_s


def test_join_retries_stay_within_the_rate_limit_and_succeed() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(first, *(event(EventKind.OPEN, client) for client in range(300)))
    pop.run(20)
    pop.loses = lambda _source, target, _data: target == "10.8.0.3"
    third = pop.start(3)
    pop.run(6000)
    assert not any(host.core.counters.hellos_refused for host in (first, second))
    pop.loses = lambda source, target, data: (
        target == "10.8.0.3" and data[1] == DatagramType.SNAPSHOT
    )
    pop.run(6000)  # the HELLOs are answered, but every snapshot is lost
    assert not any(host.core.counters.hellos_refused for host in (first, second))
    assert third.core.counters.shards_retried >= 10
    pop.loses = lambda *_: False
    pop.run(3500)  # the longest interval between two retries
    assert third.owner(299) == 1
    assert third.synced()[-1] is False


def test_twenty_hosts_that_start_together_refuse_nothing() -> None:
    pop = ScriptedPop()
    hosts = pop.start_all(*range(1, 21))
    assert [host.synced() for host in hosts] == [[False]] * 20
    assert sum(host.core.counters.hellos_refused for host in hosts) == 0


def test_bucket_pull_storm_is_rate_limited() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(first, event(EventKind.OPEN, 1))
    pop.run(5)
    storm(pop, second, first, PullBuckets(7, ALL_BUCKETS), 100)
    assert first.core.counters.pulls_limited == 100 - 2 * LAN.bucket_pulls_per_s
    pop.run(1000)
    storm(pop, second, first, PullBuckets(7, ALL_BUCKETS), 100)
    assert first.core.counters.pulls_limited == 200 - 3 * LAN.bucket_pulls_per_s


def test_digest_requests_get_one_reply_per_interval() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    replied_at: set[int] = set()

    def note_reply(_source: str, _target: str, data: bytes) -> bool:
        if data[1] == DatagramType.SNAPSHOT:
            replied_at.add(pop.now)
        return False

    pop.loses, interval_ms = note_reply, pop.timing.sums_interval_ms
    for _ in range(3 * interval_ms):
        storm(pop, second, first, DigestRequest(), 1)
        first.core.handle_timer(pop.now)  # Any other timer of the core causes this call too.
        pop.run(1)
    assert len(replied_at) >= 3
    assert all(later - at >= interval_ms * MS for at, later in pairwise(sorted(replied_at)))
