# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the fast path applies a peer's next batch as the slow path would, or not at all."""

from __future__ import annotations

from ipaddress import IPv4Address

from hypothesis import example, given
from hypothesis import strategies as st

from pyxdp_gossip._native import ApplyResult, FollowResult, OwnershipLog
from pyxdp_gossip.event_records import NO_SLOT, RECORD_BYTES
from pyxdp_gossip.gossip.wire.codec import HEARTBEAT_NUMBERS, encode_message, encode_section
from pyxdp_gossip.gossip.wire.messages import Batch, Heartbeat, HostState
from tests.unit.native.record_host import KINDS, SAME_SLOTS, Host

SENDER, OTHER = 2, 3
BEFORE, CLOCK, LATEST = 7, 100, 1000
# The receiver does not have the third service.
SLOTS = bytes(SAME_SLOTS[:2]) + NO_SLOT.to_bytes(2, "little")

Sections = list[tuple[int, bytes]]


def heartbeat_of(number: int, digest: int = 0, sessions: int = 0) -> bytes:
    address = IPv4Address("192.0.2.2")
    return encode_message(Heartbeat(HostState.ACTIVE, 6080, number, address, digest, sessions))


HEARTBEAT_PREFIX = heartbeat_of(0)[: -HEARTBEAT_NUMBERS.size]


def record(family: int, client: int, service: int) -> bytes:
    return bytes([client]) * (RECORD_BYTES[family] - 4) + b"\x30\x39" + service.to_bytes(2, "big")


@st.composite
def sections(draw: st.DrawFn) -> Sections:
    found = []
    for (_, family), kind in draw(st.lists(st.sampled_from(list(KINDS.items())), max_size=4)):
        rows = draw(st.lists(st.tuples(st.integers(1, 4), st.integers(0, 2)), max_size=5))
        found.append((kind, b"".join(record(family, *row) for row in rows)))
    return found


def new_host() -> Host:
    """Returns a host with one session of another owner, claimed later than all batches here."""
    host = Host(1)
    for owner in (SENDER, OTHER):
        host.log.begin_owner(owner, owner)
    host.log.apply(OTHER, 0x10, record(4, 1, 0), SLOTS, clock=LATEST, position=1, now_ms=1)
    return host


def follow(log: OwnershipLog, payload: bytes) -> FollowResult | None:
    return log.follow(
        SENDER, payload, SLOTS, HEARTBEAT_PREFIX, before=BEFORE, latest=LATEST, now_ms=5
    )


def state_of(host: Host) -> object:
    return (
        host.log.digest(SENDER),
        host.log.digest_sums(SENDER),
        [sorted(table.sessions(100)) for table in (host.table4, host.table6)],
    )


@given(said=sections(), has_beat=st.booleans())
def test_batch_has_the_same_effect_as_its_sections_applied_singly(
    said: Sections, has_beat: bool
) -> None:
    expected, host = new_host(), new_host()
    results = [
        expected.log.apply(SENDER, kind, body, SLOTS, clock=CLOCK, position=BEFORE + 1, now_ms=5)
        for kind, body in said
    ]
    digest, sessions = expected.log.digest(SENDER)
    payload = encode_message(Batch(BEFORE + 1, CLOCK))
    payload += b"".join(encode_section(kind, body) for kind, body in said)
    payload += heartbeat_of(BEFORE + 1, digest, sessions) if has_beat else b""
    followed = follow(host.log, payload)
    assert followed is not None
    assert state_of(host) == state_of(expected)
    assert followed.clock == CLOCK
    assert followed.sessions == (sessions if has_beat else None)
    assert followed.digest_matches
    total = [sum(result[place] for result in results) for place in range(5)]
    assert followed.applied == total[0]
    if any(total[1:]):
        assert isinstance(followed.partial_result, ApplyResult)
        assert list(followed.partial_result[:5]) == total
    else:
        assert followed.partial_result is None


OPEN = encode_section(0x10, record(4, 2, 0))
NEXT = encode_message(Batch(BEFORE + 1, CLOCK))


@given(cut=st.integers(0, len(NEXT + OPEN + HEARTBEAT_PREFIX) + HEARTBEAT_NUMBERS.size - 1))
@example(cut=len(NEXT))
@example(cut=len(NEXT + OPEN))
def test_truncated_payload_is_applied_entirely_or_not_at_all(cut: int) -> None:
    host = new_host()
    before = state_of(host)
    whole = cut in (len(NEXT), len(NEXT + OPEN))
    followed = follow(host.log, (NEXT + OPEN + heartbeat_of(BEFORE + 1))[:cut])
    assert (followed is not None) == whole
    assert (state_of(host) != before) == (cut == len(NEXT + OPEN))


def test_unexpected_payload_is_left_to_the_slow_path() -> None:
    host = new_host()
    before = state_of(host)
    for payload in (
        encode_message(Batch(BEFORE, CLOCK)) + OPEN,  # a duplicate
        encode_message(Batch(BEFORE + 2, CLOCK)) + OPEN,  # the previous batch is missing
        encode_message(Batch(BEFORE + 1, LATEST + 1)) + OPEN,  # its clock is ahead
        OPEN,
        NEXT + OPEN + encode_section(0x7F, b""),  # a section of a later version
        NEXT + OPEN + encode_section(0x10, bytes(7)),  # half a record
        NEXT + OPEN + heartbeat_of(BEFORE),  # a heartbeat from before the batch
        heartbeat_of(BEFORE + 1),  # a batch was lost
        heartbeat_of(BEFORE).replace(HEARTBEAT_PREFIX[4:5], b"\x03", 1),  # draining
        heartbeat_of(BEFORE) + OPEN,
        b"",
    ):
        assert follow(host.log, payload) is None, payload.hex()
    assert state_of(host) == before


def test_heartbeat_with_a_different_digest_is_reported() -> None:
    host = new_host()
    followed = follow(host.log, heartbeat_of(BEFORE, 5, 1))
    assert followed is not None
    assert (followed.clock, followed.sessions, followed.digest_matches) == (None, 1, False)
