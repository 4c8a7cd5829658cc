# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the fast path for synced peers still detects replays, truncation and divergence."""

from __future__ import annotations

from pyxdp_gossip.event_records import EventKind
from pyxdp_gossip.gossip.wire.header import HEADER, DatagramType, decode_header
from tests.unit.gossip.scripted_pop import ScriptedPop, event


def test_fast_path_rejects_replayed_heartbeats() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.run(1000)
    beats = [data for data in pop.recorded if decode_header(data).sender == 2][-4:-1]
    for data in beats:
        first.core.receive_datagram(data, (second.address, 7946), pop.now)
    assert first.core.counters.replayed == len(beats)


def test_fast_path_survives_truncated_datagrams() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.run(1000)
    beat = [data for data in pop.recorded if decode_header(data).sender == 2][-1]
    for length in range(len(beat)):
        first.core.receive_datagram(beat[:length], (second.address, 7946), pop.now)
    counters = first.core.counters
    assert counters.malformed_datagram == HEADER.size
    assert counters.bad_seal == len(beat) - HEADER.size


def test_fast_path_detects_a_digest_mismatch_in_unchanged_heartbeats() -> None:
    pop = ScriptedPop()
    first, second = pop.start_all(1, 2)
    pop.happens(second, event(EventKind.OPEN, 5))
    pop.run(1000)
    assert first.core.counters.digests_differ == 0
    # Clear the digest, as if the table had been too full for the session.
    first.core._parts.peer_logs._log.begin_owner(2, second.envelope.salt)
    pop.run(1500)
    assert first.core.counters.digests_differ > 0


def test_snapshot_that_is_read_at_once_is_checked_like_single_datagrams() -> None:
    pop = ScriptedPop()
    (owner,) = pop.start_all(1)
    pop.happens(owner, *(event(EventKind.OPEN, client) for client in range(1200)))
    pop.run(200)
    held: list[bytes] = []

    def hold(source: str, _target: str, data: bytes) -> bool:
        if source == owner.address and decode_header(data).type is DatagramType.SNAPSHOT:
            held.append(data)
        return data in held

    pop.loses = hold
    newcomer = pop.start(2)
    pop.run(200)
    source, forged = (owner.address, 7946), held[2][:-1]
    received = [(data, source) for data in (*held[:2], held[1], forged, *held[2:])]
    newcomer.core.receive_datagrams(received, pop.now)
    counters = newcomer.core.counters
    assert (counters.records_applied, counters.shards_received) == (1200, 1)
    assert (counters.replayed, counters.bad_seal) == (1, 1)
