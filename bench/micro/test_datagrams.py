# SPDX-License-Identifier: BSD-2-Clause
"""Measures encoding, encrypting, decrypting and decoding a full gossip datagram."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any, Final

from bench.gossip.codec import OPEN4, RECORDS_PER_DATAGRAM, bodies_of
from bench.micro.conftest import Timed
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.codec import decode_payload, encode_message, encode_section
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import Batch

SENDER, RECEIVER = 1, 2
KEYS: Final = (Key(1, bytes(range(32))),)
RECORDS: Final = bodies_of(0, RECORDS_PER_DATAGRAM)
ENCODED, DECODED = "datagram encoded", "datagram decoded"
ENCRYPTED, DECRYPTED = "datagram sealed", "datagram opened"
COPIED: Final = "floor: its bytes copied"


def payload() -> bytes:
    """Encodes a batch header and its records, as `gossip.replication.local_log` does."""
    return encode_message(Batch(1, 1)) + encode_section(OPEN4, RECORDS)


def encrypted_datagrams() -> Iterator[bytes]:
    """Yields encrypted datagrams from one host, each with a new counter value."""
    envelope, plain = Envelope(SENDER, 1, 1, keys=KEYS), payload()
    while True:
        yield envelope.seal(DatagramType.LOG, plain)


def test_encode(timed: Timed) -> None:
    timed(ENCODED, payload, 1, "datagram")


def test_decode(timed: Timed) -> None:
    plain = payload()
    assert len(decode_payload(plain)) == 2
    timed(DECODED, lambda: decode_payload(plain), 1, "datagram")


def test_encrypt(timed: Timed) -> None:
    datagrams = encrypted_datagrams()
    timed(ENCRYPTED, lambda: next(datagrams), 1, "datagram")


def test_decrypt(timed: Timed) -> None:
    """Measures decryption with the checks of header, authentication, replay window and version."""
    datagrams, receiver = encrypted_datagrams(), Envelope(RECEIVER, 2, 2, keys=KEYS)

    def next_one() -> tuple[Any, ...]:
        return tuple(itertools.islice(datagrams, 1))

    timed(DECRYPTED, receiver.open, 1, "datagram", before=next_one)


def test_encode_floor(timed: Timed) -> None:
    plain = payload()
    timed(ENCODED, lambda: bytearray(plain), 1, "datagram", case=COPIED)


def test_decode_floor(timed: Timed) -> None:
    plain = payload()
    timed(DECODED, lambda: bytearray(plain), 1, "datagram", case=COPIED)


def test_encrypt_floor(timed: Timed) -> None:
    datagram = next(encrypted_datagrams())
    timed(ENCRYPTED, lambda: bytearray(datagram), 1, "datagram", case=COPIED)


def test_decrypt_floor(timed: Timed) -> None:
    datagram = next(encrypted_datagrams())
    timed(DECRYPTED, lambda: bytearray(datagram), 1, "datagram", case=COPIED)
