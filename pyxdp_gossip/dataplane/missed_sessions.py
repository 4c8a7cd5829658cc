# SPDX-License-Identifier: BSD-2-Clause
"""What the agent and the XDP program tell each other about sessions that no living host claims."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

from pyxdp_gossip._native import session_hash
from pyxdp_gossip.bpf.libbpf import BpfMap

TAG: Final = 0xFFFF_FFFC_0000_0000  # TAKEN_TAG
LENT: Final = 1 << 33  # TAKEN_LENT
LENT_SEQ: Final = 0xFFFF_0000
HASH_KEY: Final = slice(16, 32)  # of struct xg_table_header
LOST_CLIENT: Final = struct.Struct("=15xBQ")  # its bits and `answered_ns`
IS_DONE: Final = 1
FIRST: Final = bytes(4)  # index of an array


class Answered(Enum):
    """Whether the stack here got a packet of a lost session, and so has reset its client."""

    NO = auto()
    ONCE = auto()
    """If that reset was lost, the client would not send again soon."""
    FOR_GOOD = auto()
    """If that reset was lost, the client soon retransmits, and gets another."""


class MissedSessions:
    """The maps of csrc/bpf/lost.h and taken.h, for any thread. A `key` is of the session table, and
    times are CLOCK_MONOTONIC in ns."""

    def __init__(self, maps: Mapping[str, BpfMap]) -> None:
        self._maps = maps
        self._hash_keys = {family: _hash_key(maps[f"sessions{family}"]) for family in (4, 6)}

    def lend(self, family: int, key: bytes, seq: int, now: int) -> None:
        """No host has the session: passes its packets to the stack here, for a second or two.

        Args:
            seq: of the client's last segment.
        """
        taken, found = self._maps["taken"], session_hash(self._hash_keys[family], key)
        word = found & TAG | LENT | seq & LENT_SEQ | now >> 30 & 0xFFFF
        taken.update((found % taken.max_entries).to_bytes(4, "little"), word.to_bytes(8, "little"))

    def keep(self, family: int, key: bytes) -> None:
        """A host has the session. Its client is not reset for data that was flooded until now, and
        that it may repeat because the answer was lost."""
        self._maps["lost_clients"].delete(self._client_key(family, key))

    def set_complete(self, as_of: int) -> None:
        """The tables have all sessions that opened before this time."""
        self._maps["complete_as_of"].update(FIRST, max(0, as_of).to_bytes(8, "little"))

    def answered(self, family: int, key: bytes) -> Answered:
        """Of a client whose host lost its session."""
        client = self._maps["lost_clients"].lookup(self._client_key(family, key))
        bits, answered_at = LOST_CLIENT.unpack(client) if client else (0, 0)
        if not answered_at:
            return Answered.NO
        return Answered.FOR_GOOD if bits & IS_DONE else Answered.ONCE

    def _client_key(self, family: int, key: bytes) -> bytes:
        return session_hash(self._hash_keys[family], key).to_bytes(8, "little")


def _hash_key(table: BpfMap) -> bytes:
    header = table.lookup(FIRST)
    assert header is not None
    return header[HASH_KEY]
