# SPDX-License-Identifier: BSD-2-Clause
"""Tests datagram encryption: RFC vectors, nonces, replays, key rings and tunnel cookies."""

from __future__ import annotations

import hashlib
import hmac
import tracemalloc
from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyxdp_gossip.addresses import packed16
from pyxdp_gossip.config.host import HOST_ID_MAX
from pyxdp_gossip.config.key_file import INSECURE_SECRET, Key
from pyxdp_gossip.errors import PeerError
from pyxdp_gossip.forward.cookie import tunnel_cookie
from pyxdp_gossip.gossip import sealing
from pyxdp_gossip.gossip.sealing import (
    CIPHERS,
    SENDERS_OPEN,
    Envelope,
    ReplayGuard,
    hkdf_sha256,
)
from pyxdp_gossip.gossip.wire.header import HEADER, DatagramType, Header

ONE, TWO = Key(1, bytes(range(32))), Key(2, bytes(range(32, 64)))
LOG = DatagramType.LOG


def envelope(host: int = 1, *, keys: tuple[Key, ...] = (ONE,), **more: object) -> Envelope:
    values = {"incarnation": 1000, "salt": 7} | more
    return Envelope(host, keys=keys, **values)  # type: ignore[arg-type]


def refusal(receiver: Envelope, data: bytes) -> str:
    with pytest.raises(PeerError) as caught:
        receiver.open(data)
    return caught.value.reason


# RFC 5869, appendix A.1 to A.3: IKM, salt, info, OKM.
HKDF_VECTORS = [
    (
        bytes([0x0B]) * 22,
        bytes(range(13)),
        bytes(range(0xF0, 0xFA)),
        "3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf34007208d5b887185865",
    ),
    (
        bytes(range(0x50)),
        bytes(range(0x60, 0xB0)),
        bytes(range(0xB0, 0x100)),
        "b11e398dc80327a1c8e7f78c596a49344f012eda2d4efad8a050cc4c19afa97c"
        "59045a99cac7827271cb41c65e590e09da3275600c2f09b8367793a9aca3db71"
        "cc30c58179ec3e87c14c01d5c1f3434f1d87",
    ),
    (
        bytes([0x0B]) * 22,
        b"",
        b"",
        "8da4e775a563c18f715f802a063c5a31b8a11f5c5ee1879ec3454e5f3c738d2d9d201395faa4b61a96c8",
    ),
]


@pytest.mark.parametrize(("secret", "salt", "info", "expected"), HKDF_VECTORS)
def test_hkdf_gives_the_vectors_of_rfc_5869(
    secret: bytes, salt: bytes, info: bytes, expected: str
) -> None:
    assert hkdf_sha256(secret, salt, info, len(expected) // 2).hex() == expected


@pytest.mark.parametrize("cipher", CIPHERS)
def test_encrypted_datagram_is_decrypted_by_another_host(cipher: str) -> None:
    data = envelope(1, cipher=cipher).seal(LOG, b"payload")
    header, payload = envelope(2, cipher=cipher).open(data)
    assert payload == b"payload"
    assert (header.type, header.sender, header.incarnation, header.salt) == (LOG, 1, 1000, 7)
    assert (header.key_id, header.counter, header.plain) == (1, 0, False)
    assert b"payload" not in data
    assert len(data) == HEADER.size + len(b"payload") + 16


@pytest.mark.parametrize("cipher", CIPHERS)
def test_a_changed_or_cut_datagram_is_refused_at_every_byte(cipher: str) -> None:
    data = envelope(1, cipher=cipher).seal(LOG, b"payload")
    receiver = envelope(2, cipher=cipher)
    for place in range(len(data)):
        changed = data[:place] + bytes([data[place] ^ 0x40]) + data[place + 1 :]
        assert refusal(receiver, changed) != "replayed"
    for size in range(len(data)):
        reason = "malformed_datagram" if size < HEADER.size else "bad_seal"
        assert refusal(receiver, data[:size]) == reason
    receiver.open(data)


def test_a_restart_with_the_same_clock_uses_another_sub_key() -> None:
    first = envelope(1, salt=1).seal(LOG, bytes(32))
    second = envelope(1, salt=2).seal(LOG, bytes(32))
    assert first[HEADER.size :] != second[HEADER.size :]
    receiver = envelope(2)
    receiver.open(first)
    receiver.open(second)


def test_datagram_is_accepted_only_once() -> None:
    sender, receiver = envelope(1), envelope(2)
    rows = [sender.seal(LOG, b"") for _ in range(3)]
    for data in (rows[2], rows[0], rows[1]):
        receiver.open(data)
    assert {refusal(receiver, data) for data in rows} == {"replayed"}


def test_a_forged_counter_does_not_move_the_window() -> None:
    sender, receiver = envelope(1), envelope(2)
    first, second = sender.seal(LOG, b""), sender.seal(LOG, b"")
    receiver.open(first)
    assert refusal(receiver, first[:24] + b"\xff" * 8 + first[32:]) == "bad_seal"
    receiver.open(second)


def test_new_incarnation_may_be_older_than_all_previous_ones() -> None:
    """This happens if the host's clock battery is flat, or if its clock was corrected."""
    rows = [envelope(1, incarnation=1000 + i).seal(LOG, b"") for i in range(10)]
    receiver = envelope(2)
    for data in rows:
        receiver.open(data)
    behind = envelope(1, incarnation=5)
    sent = [behind.seal(LOG, b"") for _ in range(3)]
    assert [receiver.open(data)[0].counter for data in sent] == [0, 1, 2]
    assert {refusal(receiver, data) for data in rows + sent} == {"replayed"}
    receiver.open(behind.seal(LOG, b""))


def test_incarnations_older_than_an_evicted_one_count_as_replays() -> None:
    starts = [envelope(1, incarnation=1000 + i) for i in range(sealing.MARKS_PER_SENDER + 6)]
    rows = [start.seal(LOG, b"") for start in starts]
    receiver = envelope(2)
    for data in rows[1:]:
        receiver.open(data)
    assert {refusal(receiver, data) for data in rows} == {"replayed"}


def header_of(sender: int, incarnation: int, counter: int) -> Header:
    return Header(LOG, False, 1, 0, sender, incarnation, 7, counter)


def accepts(guard: ReplayGuard, header: Header) -> bool:
    try:
        guard.check(header)
    except PeerError:
        return False
    return True


def test_evicted_sender_resumes_from_its_highest_counter(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sealing, "SENDERS_OPEN", 2)
    guard = ReplayGuard()
    received = [header_of(1, 50, 0), header_of(1, 60, 1), header_of(1, 60, 5)]
    assert all(accepts(guard, header) for header in received)
    for sender in range(2, 8):
        assert accepts(guard, header_of(sender, 1, 0))
        assert guard.senders <= 2
    assert not any(accepts(guard, header) for header in received)
    assert not accepts(guard, header_of(1, 50, 1))  # an incarnation before the newest
    assert not accepts(guard, header_of(1, 60, 4))  # it may have been received already
    assert accepts(guard, header_of(1, 60, 6))
    assert accepts(guard, header_of(1, 61, 0))
    for sender in range(2, 8):
        assert not accepts(guard, header_of(sender, 1, 0))
        assert accepts(guard, header_of(sender, 1, 1))
    assert not any(accepts(guard, header) for header in received)


@given(st.lists(st.tuples(st.integers(1, 5), st.integers(1, 6), st.integers(0, 3)), max_size=60))
def test_no_datagram_is_accepted_twice_despite_evictions(
    rows: list[tuple[int, int, int]],
) -> None:
    guard, seen = ReplayGuard(), set()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sealing, "SENDERS_OPEN", 2)
        for row in rows:
            assert not (accepts(guard, header_of(*row)) and row in seen)
            seen.add(row)
    assert guard.senders <= 2


@pytest.mark.full
def test_replay_guard_memory_is_bounded_for_all_host_ids() -> None:
    guard = ReplayGuard()
    incarnations_max = sealing.WINDOWS_PER_SENDER + sealing.MARKS_PER_SENDER + 1
    tracemalloc.start()
    try:
        for sender in range(HOST_ID_MAX + 1):
            rounds = incarnations_max if sender > HOST_ID_MAX - SENDERS_OPEN else 1
            for incarnation in range(1, rounds + 1):
                assert accepts(guard, header_of(sender, incarnation << 50, 1 << 40))
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert guard.senders == SENDERS_OPEN
    assert used < 30_000_000  # the limit that docs/internals/wire-format.md states


def test_first_key_encrypts_and_every_key_decrypts() -> None:
    receiver = envelope(2, keys=(TWO, ONE))
    receiver.open(envelope(1, keys=(ONE,)).seal(LOG, b""))
    data = receiver.seal(LOG, b"")
    envelope(1, keys=(ONE, TWO)).open(data)
    assert refusal(envelope(1, keys=(ONE,)), data) == "unknown_key"


def test_wrong_secret_with_the_same_key_id_fails_authentication() -> None:
    data = envelope(1, keys=(Key(1, TWO.secret),)).seal(LOG, b"")
    assert refusal(envelope(2), data) == "bad_seal"


def test_wrong_cipher_fails_authentication() -> None:
    data = envelope(1, cipher="chacha20-poly1305").seal(LOG, b"")
    assert refusal(envelope(2), data) == "bad_seal"


def test_another_site_is_refused() -> None:
    assert refusal(envelope(2, site=5), envelope(1).seal(LOG, b"")) == "wrong_site"


def test_plaintext_and_encrypting_hosts_refuse_each_other() -> None:
    plain, sealed = envelope(1, keys=()), envelope(2)
    data = plain.seal(LOG, b"payload")
    assert data[HEADER.size :] == b"payload"
    assert refusal(sealed, data) == "plain_refused"
    assert refusal(plain, sealed.seal(LOG, b"")) == "sealed_refused"
    _, payload = envelope(3, keys=()).open(data)
    assert payload == b"payload"


def test_a_cookie_depends_on_secret_and_both_addresses_in_order() -> None:
    first, second = (packed16(ip_address(text)) for text in ("10.8.0.1", "2001:db8::1"))
    cookies = {
        tunnel_cookie(ONE.secret, first, second),
        tunnel_cookie(ONE.secret, second, first),
        tunnel_cookie(TWO.secret, first, second),
        tunnel_cookie(INSECURE_SECRET, first, second),
        tunnel_cookie(ONE.secret, first, first),
    }
    assert len(cookies) == 5
    assert {len(cookie) for cookie in cookies} == {8}


def test_a_cookie_is_what_the_documented_derivation_gives() -> None:
    first, second = (packed16(ip_address(text)) for text in ("10.8.0.1", "10.8.0.2"))
    pseudorandom = hmac.digest(bytes(32), ONE.secret, "sha256")
    key = hmac.digest(pseudorandom, b"pyxdp-gossip tunnel cookie v1\x01", hashlib.sha256)
    expected = hmac.digest(key, first + second, "sha256")[:8]
    assert tunnel_cookie(ONE.secret, first, second) == expected


def test_cookie_requires_sixteen_byte_addresses() -> None:
    with pytest.raises(ValueError, match="expected 16"):
        tunnel_cookie(ONE.secret, bytes(4), bytes(16))


# ---- greetings ----

GROUP, OTHER_GROUP = ip_address("239.192.7.1"), ip_address("239.192.8.1")


@pytest.mark.parametrize("group", [GROUP, ip_address("ff05::7:1")], ids=str)
def test_greeting_begins_with_the_group_and_opens_there_or_without_one(group) -> None:
    data = envelope(keys=(), group=group).seal(DatagramType.GREETING, b"sections")
    assert data[HEADER.size :] == packed16(group) + b"sections"
    for own in (group, None):
        assert envelope(2, keys=(), group=own).open(data)[1] == b"sections"


@pytest.mark.parametrize(
    ("theirs", "reason"),
    [
        ({"keys": (Key(1, bytes(32)),)}, "bad_seal"),
        ({"keys": (TWO,)}, "unknown_key"),
        ({"keys": ()}, "plain_refused"),
        ({"site": 9}, "wrong_site"),
    ],
)
def test_unreadable_greeting_shows_no_misconfiguration(theirs: dict, reason: str) -> None:
    sender, receiver = envelope(group=GROUP, **theirs), envelope(2, group=GROUP)
    assert refusal(receiver, sender.seal(DatagramType.GREETING, b"")) == "foreign_greeting"
    assert refusal(receiver, sender.seal(LOG, b"")) == reason


@pytest.mark.parametrize("version", [1, 2])
def test_greeting_of_another_group_moves_no_replay_window(version: int) -> None:
    receiver = envelope(2, group=GROUP)
    data = envelope(group=OTHER_GROUP).seal(DatagramType.GREETING, b"", version)
    assert refusal(receiver, data) == "foreign_greeting"
    receiver.open(envelope(group=GROUP).seal(LOG, b""))  # It has the same counter.
