# SPDX-License-Identifier: BSD-2-Clause
"""Tests the record codec's coalescing, conflicts and round trips against a Python decoder."""

from __future__ import annotations

import struct
from array import array

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyxdp_gossip import _native
from pyxdp_gossip._native import LINGER, UNOWNED, ApplyResult, OwnershipLog
from tests.unit.native.record_host import (
    CLAIM,
    CLOSE,
    CLOSE_LINGER,
    MEANINGS,
    MISS,
    OPEN,
    SAME_SLOTS,
    Host,
    Record,
    Session,
    decode,
    event,
)

V4: Session = (b"\xcb\x00\x71\x09", 51000, 2)
V6: Session = (bytes.fromhex("20010db8000000000000000000000009"), 51000, 3)
BOTH = pytest.mark.parametrize("session", [V4, V6], ids=["ipv4", "ipv6"])


def test_wire_bytes_match_the_format() -> None:
    host = Host(3)
    host.absorb((OPEN, V4), (OPEN, V6))
    assert host.log.encode(1400) == bytes.fromhex(
        "10 00 0008 cb007109 c738 000218 00 0014 20010db8000000000000000000000009 c738 0003"
    )


@BOTH
def test_open_creates_an_own_entry_and_is_announced_once(session: Session) -> None:
    host = Host(3)
    assert host.absorb((OPEN, session), (OPEN, session), clock=7, position=5, now_ms=9) == 2
    assert host.entry(session) == _native.Entry(3, 0, 0, 7, 5, 0)
    assert host.log.pending == 1
    assert host.flush() == [(OPEN, session)]
    assert (host.log.pending, host.log.encode(1400)) == (0, b"")


@BOTH
def test_open_and_close_inside_one_flush_cancel(session: Session) -> None:
    for end in (CLOSE, CLOSE_LINGER):
        host = Host(3)
        host.absorb((OPEN, session), (end, session))
        assert (host.log.pending, host.log.cancelled, host.flush()) == (0, 1, [])


def test_announced_session_that_is_claimed_again_is_still_closed() -> None:
    host = Host(3)
    host.absorb((OPEN, V4))
    host.flush()
    host.absorb((CLAIM, V4), (CLOSE, V4))
    assert host.flush() == [(CLOSE, V4)]


def test_close_then_open_announces_the_close_first() -> None:
    host = Host(3)
    host.absorb((OPEN, V4), (OPEN, V6))
    host.flush()
    host.absorb((CLOSE, V4), (OPEN, V4), (CLOSE_LINGER, V6), (OPEN, V6))
    assert host.log.pending == 2
    assert host.flush() == [(CLOSE, V4), (CLOSE_LINGER, V6), (OPEN, V4), (OPEN, V6)]


def test_an_open_waits_for_the_close_that_did_not_fit() -> None:
    host = Host(3)
    host.absorb((CLOSE, V6), (OPEN, V6), (OPEN, V4))
    assert host.flush(budget=20) == [(OPEN, V4)]
    assert host.flush(budget=24) == [(CLOSE, V6)]
    assert host.flush(budget=24) == [(OPEN, V6)]
    assert host.log.pending == 0


def test_pending_open_can_cancel_after_its_close_was_announced() -> None:
    host = Host(3)
    host.absorb((CLOSE, V6), (OPEN, V6))
    assert host.flush(budget=24) == [(CLOSE, V6)]
    host.absorb((CLOSE, V6))
    assert (host.log.pending, host.flush()) == (0, [])


@BOTH
def test_a_close_removes_only_an_own_entry(session: Session) -> None:
    host = Host(3)
    host.receive(4, (OPEN, session), clock=9)
    host.absorb((CLOSE, session))
    assert host.owner(session) == 4
    host.absorb((CLOSE_LINGER, session))
    assert host.entry(session).flags == 0


@BOTH
def test_own_new_socket_beats_a_claim_from_a_clock_that_is_ahead(session: Session) -> None:
    host = Host(3)
    host.receive(4, (OPEN, session), clock=9)
    host.absorb((OPEN, session), clock=5)
    assert host.owner(session) == 3


def test_a_lingering_session_is_not_revived_by_a_claim_but_by_an_open() -> None:
    host = Host(3)
    host.absorb((OPEN, V4), clock=5)
    assert len(host.flush()) == 1
    host.absorb((CLOSE_LINGER, V4), clock=6, now_ms=77)
    assert host.entry(V4) == _native.Entry(3, LINGER, 0, 5, 1, 77)
    host.absorb((CLAIM, V4))
    assert (host.entry(V4).flags, host.log.ignored) == (LINGER, 1)
    host.absorb((OPEN, V4))
    assert host.entry(V4).flags == 0


@pytest.mark.parametrize("end", [CLOSE, CLOSE_LINGER])
@pytest.mark.parametrize("calls", [1, 2])
def test_unannounced_session_leaves_no_entry_when_it_closes(end: int, calls: int) -> None:
    host = Host(3)
    events = [(OPEN, V4), (end, V4)]
    for call in [events] if calls == 1 else [[single] for single in events]:
        host.absorb(*call)
    assert (host.entry(V4), host.flush(), host.log.cancelled) == (None, [], 1)


def test_briefly_reused_port_is_announced_once() -> None:
    host = Host(3)
    host.absorb((OPEN, V4))
    assert len(host.flush()) == 1
    host.absorb((CLOSE_LINGER, V4))
    assert len(host.flush()) == 1
    for _ in range(3):
        host.absorb((OPEN, V4), (CLOSE_LINGER, V4))
        assert host.flush() == []
    assert host.entry(V4).flags == LINGER


def test_other_events_are_ignored_and_counted() -> None:
    host = Host(3)
    bad_family = bytes([OPEN, 5]) + event(OPEN, V4)[2:]
    events = event(MISS, V4) + bad_family + event(0, V4) + event(OPEN, V4)
    assert host.log.absorb(events, clock=1, position=1, now_ms=1) == 4
    assert (host.log.ignored, host.log.pending) == (3, 1)


def test_a_full_batch_takes_no_further_session_until_it_is_encoded() -> None:
    host = Host(3)
    opens = [(OPEN, (b"\0\0\0\1", port, 1)) for port in range(300)]
    assert host.absorb(*opens) == 256
    assert host.owner(opens[256][1]) is None
    assert len(host.flush()) == 256
    assert host.absorb(*opens[256:]) == 44
    assert len(host.flush()) == 44


def test_open_refused_by_the_own_table_is_announced_and_counted() -> None:
    host = Host(3, buckets=2)
    opens = [(OPEN, (b"\0\0\0\1", port, 1)) for port in range(9)]
    host.absorb(*opens)
    assert (host.log.refused, len(host.flush())) == (1, 9)


sessions = st.tuples(
    st.sampled_from([b"\1\2\3\4", b"\1\2\3\5", bytes(16), bytes(15) + b"\1"]),
    st.integers(1, 3),
    st.integers(0, 1),
)
history = st.lists(st.tuples(st.sampled_from([OPEN, CLOSE, CLOSE_LINGER]), sessions), max_size=40)


@given(st.lists(history, max_size=6), st.integers(24, 120))
def test_another_host_ends_with_the_same_live_sessions(
    flushes: list[list[Record]], budget: int
) -> None:
    ours, theirs = Host(3), Host(4)
    seen = set()
    for position, records in enumerate(flushes, start=1):
        ours.absorb(*records, clock=position, position=position)
        seen |= {session for _, session in records}
        while ours.log.pending:
            data = ours.log.encode(budget)
            assert 0 < len(data) <= budget
            decode(data)
            theirs.receive_sections(3, data, position, position)
    for session in seen:
        entry = ours.entry(session)
        live = entry is not None and entry.flags == 0
        peer_entry = theirs.entry(session)
        assert (peer_entry is not None and peer_entry.flags == 0) == live


@given(st.sets(sessions), st.sets(sessions), st.integers(24, 200))
def test_snapshot_has_every_own_session_that_does_not_linger(
    live: set[Session], lingering: set[Session], budget: int
) -> None:
    host = Host(3)
    host.absorb(*[(OPEN, session) for session in live | lingering])
    host.absorb(*[(CLOSE_LINGER, session) for session in lingering])
    host.receive(4, (OPEN, (b"\7\7\7\7", 7, 7)))
    announced = []
    for family in (4, 6):
        cursor: int | None = 0
        while cursor is not None:
            data, cursor = host.log.shard(family, cursor, budget)
            assert len(data) <= budget
            announced += decode(data)
    assert sorted(announced) == sorted((OPEN, session) for session in live - lingering)


@BOTH
def test_newer_open_wins_and_the_higher_host_id_breaks_ties(session: Session) -> None:
    host = Host(3)
    host.receive(5, (OPEN, session), clock=10)
    assert host.receive(6, (OPEN, session), clock=9).lost == 1
    assert host.receive(4, (OPEN, session), clock=10).lost == 1
    assert host.owner(session) == 5
    assert host.receive(6, (OPEN, session), clock=10).applied == 1
    assert host.receive(4, (OPEN, session), clock=11).applied == 1
    assert host.owner(session) == 4


@BOTH
def test_conflict_makes_the_winner_claim_and_the_loser_close(
    session: Session,
) -> None:
    host = Host(3)
    host.absorb((OPEN, session), clock=10)
    result = host.receive(4, (OPEN, session), clock=9)
    assert (result.lost, result.rivals) == (1, event(CLAIM, session))
    host.flush()
    host.log.absorb(result.rivals, clock=12, position=2, now_ms=0)
    assert host.flush() == [(OPEN, session)]
    result = host.receive(4, (OPEN, session), clock=13)
    assert (result.applied, result.rivals) == (1, event(CLOSE, session))
    host.log.absorb(result.rivals, clock=14, position=3, now_ms=0)
    assert host.flush() == [(CLOSE, session)]
    assert host.owner(session) == 4
    assert host.receive(4, (OPEN, session), clock=15).rivals == b""


def test_later_log_position_wins_across_the_wraparound() -> None:
    host = Host(3)
    host.receive(4, (OPEN, V4), clock=5, position=0xFFFFFFFF)
    assert host.receive(4, (OPEN, V4), clock=5, position=0xFFFFFFFE).stale == 1
    assert host.receive(4, (CLOSE, V4), position=0xFFFFFFFE).stale == 1
    assert host.receive(4, (OPEN, V4), clock=6, position=0xFFFFFFFF).applied == 1
    assert host.receive(4, (CLOSE_LINGER, V4), position=0, now_ms=8).applied == 1
    assert host.entry(V4) == _native.Entry(4, LINGER, 0, 6, 0, 8)
    assert host.receive(5, (CLOSE, V4), position=9).stale == 1
    assert host.receive(4, (CLOSE, V4), position=1).applied == 1
    assert host.receive(4, (CLOSE, V4), position=2).stale == 1


def test_a_new_incarnation_overrules_the_old_ones_positions() -> None:
    host = Host(3)
    host.receive(4, (OPEN, V4), clock=5, position=1000)
    host.receive(4, (OPEN, V6), clock=5, position=1000)
    host.owners.new_epoch(4)
    assert host.receive(4, (OPEN, V4), clock=6, position=1).applied == 1
    assert host.receive(4, (CLOSE, V6), position=2).applied == 1
    host.owners.drop_previous(4)
    assert (host.owner(V4), host.owner(V6)) == (4, None)


def test_invalid_and_unowned_entries_are_replaced_by_any_open() -> None:
    host = Host(3)
    host.receive(4, (OPEN, V4), clock=100)
    host.owners.void(4)
    assert host.receive(5, (OPEN, V4), clock=1).applied == 1
    host.table6.mark_unowned(_native.pack_key6(*V6), 0)
    assert host.owner(V6) == UNOWNED
    assert host.receive(5, (OPEN, V6), clock=1).applied == 1


def test_indexes_are_translated_and_unknown_ones_counted() -> None:
    host = Host(3)
    body = b"".join(b"\1\2\3\4" + struct.pack(">HH", 80, index) for index in range(4))
    translation = array("H", [9, _native.SERVICE_UNKNOWN, 5])
    result = host.log.apply(4, 0x10, body, translation, clock=1, position=1, now_ms=0)
    assert result == ApplyResult(2, 0, 0, 2, 0, b"", 0)
    assert [host.owner((b"\1\2\3\4", 80, slot)) for slot in (9, 5, 0)] == [4, 4, None]
    unaligned = memoryview(b"x" + translation.tobytes())[1:]
    assert host.log.apply(4, 0x10, body, unaligned, clock=1, position=1, now_ms=0) == result


@pytest.mark.parametrize("kind", sorted(MEANINGS))
def test_truncated_body_is_applied_only_if_it_has_whole_records(kind: int) -> None:
    size = 8 if MEANINGS[kind][1] == 4 else 20
    body = bytes(range(size - 2)) + b"\0\1"
    for length in range(4 * size + 1):
        host = Host(3)
        data = (body * 4)[:length]
        if length % size:
            with pytest.raises(OSError, match="Bad message"):
                host.log.apply(4, kind, data, SAME_SLOTS, clock=1, position=1, now_ms=0)
            assert len(host.table4) + len(host.table6) == 0
        else:
            result = host.log.apply(4, kind, data, SAME_SLOTS, clock=1, position=1, now_ms=0)
            assert result.applied + result.stale == length // size


def test_a_full_table_refuses_and_counts_but_never_drops_a_live_session() -> None:
    host = Host(3, buckets=2)
    opens = [(b"\0\0\0\1", port, 1) for port in range(9)]
    results = [host.receive(4, (OPEN, session)) for session in opens]
    assert [result.refused for result in results] == [0] * 8 + [1]
    assert all(host.owner(session) == 4 for session in opens[:8])


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        (lambda h: h.log.absorb(bytes(39), clock=1, position=1, now_ms=1), ValueError,
         "multiple of 40"),
        (lambda h: h.log.apply(65535, 0x10, b"", b"", clock=1, position=1, now_ms=1), ValueError,
         "host is 65535"),
        (lambda h: h.log.apply(4, 0x10, b"", b"x", clock=1, position=1, now_ms=1), ValueError,
         "translation is 1 bytes"),
        (lambda h: h.log.apply(4, 0x13, b"", b"", clock=1, position=1, now_ms=1), OSError,
         "Invalid"),
        (lambda h: h.log.apply(3, 0x10, b"", b"", clock=1, position=1, now_ms=1), OSError,
         "Invalid"),
        (lambda h: h.log.shard(5, 0, 100), ValueError, "family is 5"),
        (lambda h: h.log.shard(4, 0, 23), ValueError, "budget is 23"),
        (lambda h: OwnershipLog(h.table6, h.table4, 3), ValueError, "IPv4 table"),
        (lambda h: OwnershipLog(h.table4, h.table6, 65001), ValueError, "host is 65001"),
    ],
)  # fmt: skip
def test_bad_arguments_are_errors_that_name_what_is_expected(call, error, message) -> None:
    with pytest.raises(error, match=message):
        call(Host(3))
