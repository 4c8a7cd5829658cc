# SPDX-License-Identifier: BSD-2-Clause
"""Tests the marks that let the segments of open connections skip the socket lookup.

A segment that acknowledges unsent data shows which path it took: a mark passes it, and a socket
lookup refuses it.
"""

from __future__ import annotations

import itertools
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyxdp_gossip._native import session_hash
from pyxdp_gossip.agent.dataplane.maps.lost_clients import hash_key
from tests.golden.world import CLIENTS, OWN_HOST, PEER, session_key
from tests.kernel import dataplane_fixture
from tests.kernel.dataplane_fixture import TCP_SLOTS, HostUnderTest, Pair, host_under_test
from tests.kernel.live_connection import Connection, connected, numbers
from tests.model.data_path import Entry

pytestmark = pytest.mark.needs("namespaces", "btf", "cgroups")

UNIT = 1 << 16  # A mark reaches between three and four of these units ahead.
MISSING_S = 0.3  # This is more than MISSING_TICKS in csrc/bpf/lib/open_sockets.h.
SLOT = struct.Struct("=4Q")  # struct flow_slot
_ports = itertools.count(43000)

host = dataplane_fixture.frozen_host


class Session:
    def __init__(self, host: HostUnderTest, connection: Connection, family: int, port: int) -> None:
        self.host, self.connection = host, connection
        self.key = CLIENTS[family], port, TCP_SLOTS[family]
        self.sent = numbers(connection.server).write_seq
        self.segments = {
            (flags, ahead): connection.segment(flags, ack=(self.sent + ahead) % 2**32)
            for flags in ("A", "FA", "RA")
            for ahead in (0, 1, 3 * UNIT, 4 * UNIT, 6 * UNIT, -(2**20), 2**31)
        }

    def verdict(self, ahead: int, flags: str = "A") -> str:
        return self.host.run(self.segments[flags, ahead]).ending

    def abort(self) -> None:
        self.connection.server.setsockopt(
            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
        )
        self.connection.server.close()


@contextmanager
def own_session(pair: Pair, host: HostUnderTest, family: int) -> Iterator[Session]:
    port = next(_ports)
    with connected(pair, family, port) as connection:
        session = Session(host, connection, family, port)
        host.put(*session.key, Entry(OWN_HOST))
        yield session
        host.remove(*session.key)


@pytest.fixture(params=[4, 6], ids=["IPv4", "IPv6"])
def live(pair: Pair, host: HostUnderTest, request: pytest.FixtureRequest) -> Iterator[Session]:
    """Yields a connection that a socket lookup has marked. No sockops program reports its close."""
    with own_session(pair, host, request.param) as session:
        assert session.verdict(1) == "miss_flooded"
        assert session.verdict(0) == "passed_own"
        yield session


def test_mark_passes_segments_a_little_ahead(live: Session) -> None:
    assert [live.verdict(1), live.verdict(1, "FA"), live.verdict(3 * UNIT)] == ["passed_own"] * 3


def test_mark_follows_the_acknowledgements_of_a_download(live: Session) -> None:
    assert [live.verdict(3 * UNIT), live.verdict(6 * UNIT)] == ["passed_own"] * 2


@pytest.mark.parametrize("others", [1, 2, 3])
def test_mark_shares_its_slot_and_replaces_another_only_in_a_full_one(
    pair: Pair, host: HostUnderTest, others: int
) -> None:
    slots = host.plane.maps.by_name["flow_slots"]
    with own_session(pair, host, 4) as session:
        hashed = session_hash(hash_key(host.plane.maps.by_name, 4), session_key(*session.key))
        index = (hashed % slots.max_entries).to_bytes(4, "little")
        foreign = [(hashed >> 40 ^ n) << 8 for n in range(1, others + 1)]  # Only the tags are set.
        slots.update(index, SLOT.pack(0, *foreign, *[0] * (3 - others)))
        assert [session.verdict(0), session.verdict(1)] == ["passed_own"] * 2
        assert len(set(SLOT.unpack(slots.lookup(index))) & set(foreign)) == min(others, 2)


def test_resets_and_distant_acknowledgements_cause_a_lookup(live: Session) -> None:
    found = [live.verdict(1, "RA"), *map(live.verdict, (4 * UNIT, -(2**20), 2**31))]
    assert found == ["miss_flooded"] * 4


def test_mark_of_a_missed_close_yields_to_another_hosts_claim(live: Session) -> None:
    live.abort()
    live.host.put(*live.key, Entry(PEER))
    assert live.verdict(0) == "stray_forwarded"


def test_mark_of_a_missed_close_ends_with_the_table_entry(live: Session) -> None:
    live.abort()
    live.host.remove(*live.key)
    live.host.clock.advance(MISSING_S)
    assert live.verdict(0) == "miss_flooded"


@pytest.mark.parametrize("family", [4, 6])
def test_sockops_program_sets_and_clears_the_mark(pair: Pair, family: int) -> None:
    with host_under_test(pair[0]) as host:
        host.namespace.run(host.plane.attachments.attach_sessions)
        with own_session(pair, host, family) as session:
            assert session.verdict(3 * UNIT) == "passed_own"
            session.abort()
            assert session.verdict(0) == "passed_own", "a late segment needs no mark"
            assert session.verdict(3 * UNIT).startswith("miss_")
