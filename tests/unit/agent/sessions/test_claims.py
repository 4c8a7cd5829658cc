# SPDX-License-Identifier: BSD-2-Clause
"""Tests which sessions an application may claim, and how idle claims expire in virtual time."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pyxdp_gossip import Config, Node
from pyxdp_gossip.agent.sessions.claims import RELEASE_BATCH, Claims
from pyxdp_gossip.event_records import EventKind, EventRecord, session_in, unpack_records
from tests.examples import examples

IDLE = 300
MANY = 1 << 30


def record(number: int, family: int = 4) -> EventRecord:
    address = number.to_bytes(4).ljust(16, b"\0") if family == 4 else number.to_bytes(16)
    return EventRecord(EventKind.OPEN, family, 7, 1 + number % 65535, 0, 0, 0, address, 5)


def session(number: int, family: int = 4) -> bytes:
    return session_in(record(number, family).pack())


def closed(claims: Claims, now: int) -> list[EventRecord]:
    return unpack_records(claims.expire(now), MANY)


@pytest.mark.parametrize("family", [4, 6])
def test_claim_expires_exactly_at_its_timeout(family: int) -> None:
    claims = Claims(IDLE, MANY)
    claims.renew(session(1, family), 1000)
    assert closed(claims, 1000 + IDLE - 1) == []
    ended = record(1, family)._replace(kind=EventKind.CLOSE, at=1000 + IDLE)
    assert closed(claims, 1000 + IDLE) == [ended]
    assert (closed(claims, 5000), len(claims)) == ([], 0)


def test_renewal_extends_a_claim() -> None:
    claims = Claims(IDLE, MANY)
    claims.renew(session(1), 0)
    claims.renew(session(2), 100)
    claims.renew(session(1), 200)
    assert [event.client_port for event in closed(claims, 100 + IDLE)] == [3]
    assert [event.client_port for event in closed(claims, 200 + IDLE)] == [2]


def test_released_claim_does_not_expire_again() -> None:
    claims = Claims(IDLE, MANY)
    claims.renew(session(1), 0)
    claims.drop(session(1))
    claims.drop(session(2))
    assert (closed(claims, IDLE), len(claims)) == ([], 0)


def test_claims_without_a_timeout_are_not_tracked() -> None:
    claims = Claims(0, MANY)
    claims.renew(session(1), 0)
    assert (closed(claims, 1 << 62), len(claims)) == ([], 0)


def test_oldest_claims_expire_when_capacity_is_exceeded() -> None:
    claims = Claims(IDLE, 2)
    for number in range(5):
        claims.renew(session(number), number)
    assert [event.client_port for event in closed(claims, 5)] == [1, 2, 3]
    assert len(claims) == 2


def test_mass_expiry_is_spread_over_several_iterations() -> None:
    claims = Claims(IDLE, MANY)
    numbers = range(2 * RELEASE_BATCH + 1)
    for number in numbers:
        claims.renew(session(number), 0)
    batch_sizes = [len(closed(claims, IDLE)) for _ in range(4)]
    assert batch_sizes == [RELEASE_BATCH, RELEASE_BATCH, 1, 0]


@settings(max_examples=examples(300))
@given(
    st.lists(
        st.tuples(
            st.integers(0, 40),
            st.one_of(
                st.tuples(st.just("keep"), st.integers(0, 9)),
                st.tuples(st.just("drop"), st.integers(0, 9)),
                st.just(("take", 0)),
            ),
        ),
        max_size=60,
    )
)
def test_claims_match_a_dictionary_of_deadlines(
    steps: list[tuple[int, tuple[str, int]]],
) -> None:
    claims, deadlines, now = Claims(IDLE // 10, MANY), {}, 0
    for pause, (what, number) in steps:
        now += pause
        if what == "keep":
            claims.renew(session(number), now)
            deadlines[number] = now + IDLE // 10
        elif what == "drop":
            claims.drop(session(number))
            deadlines.pop(number, None)
        else:
            due = {number for number, deadline in deadlines.items() if deadline <= now}
            assert {event.client_port - 1 for event in closed(claims, now)} == due
            deadlines = {claim: at for claim, at in deadlines.items() if claim not in due}
        assert len(claims) == len(deadlines)


def test_tcp_session_cannot_be_claimed_or_released() -> None:
    """The socket determines the owner of a TCP session.

    A release would remove the session from the other hosts' tables while it is still alive.
    """
    config = Config.lan(
        host_id=3, interface="lo", group="239.192.7.1:7946", insecure=True,
        services=["198.51.100.1:443"],
    )  # fmt: skip
    for method in (Node(config).claim, Node(config).release):
        with pytest.raises(ValueError, match="only UDP"):
            method("tcp 203.0.113.9:51000 -> 198.51.100.1:443")
