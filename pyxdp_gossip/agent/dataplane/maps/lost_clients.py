# SPDX-License-Identifier: BSD-2-Clause
"""Accesses the state that the agent and the XDP program share about sessions without an owner."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pyxdp_gossip._native import (
    as_unclaimed,
    hash_key_in,
    last_miss_in,
    lost_client_flags,
    order_stores,
    pass_for_reset_entry,
    session_hash,
)
from pyxdp_gossip.linux.bpf.libbpf import BpfMap

FIRST: Final = bytes(4)  # The key of an array's first element.


class LostClientMaps:
    """Reads and writes the maps of lost_clients.h and accepted_syns.h in csrc/bpf/lib/.

    Any thread may call the methods. `key` is a session table key, and all times are
    CLOCK_MONOTONIC in ns.
    """

    def __init__(self, maps: Mapping[str, BpfMap]) -> None:
        self._maps = maps
        self._hash_keys = {family: hash_key(maps, family) for family in (4, 6)}

    def last_numbers(self, family: int, key: bytes) -> tuple[int, int] | None:
        """Returns the seq and ack of a session's last miss, unless others have overwritten them."""
        misses, hashed = self._maps["event_dedup"], session_hash(self._hash_keys[family], key)
        entry = misses.lookup((hashed % misses.max_entries).to_bytes(4, "little"))
        assert entry is not None  # An array lookup succeeds for every index.
        return last_miss_in(entry, hashed)

    def pass_to_stack(self, family: int, key: bytes, seq: int, now: int) -> None:
        """Passes an unowned session's packets to the local stack for one to two seconds.

        A client may have backed off for longer, so its flooded data is passed at any later time.

        Args:
            seq: The sequence number of the client's last segment.
        """
        syns, hashed = self._maps["flow_slots"], session_hash(self._hash_keys[family], key)
        entry = pass_for_reset_entry(hashed, seq, now)
        # `entry` fills `accepted_syn` of struct flow_slot, and the padding clears `open_marks`.
        slot = entry.to_bytes(syns.value_size, "little")
        syns.update((hashed % syns.max_entries).to_bytes(4, "little"), slot)
        clients, client_key = self._maps["lost_clients"], self._client_key(family, key)
        if (client := clients.lookup(client_key)) and (unclaimed := as_unclaimed(client)):
            clients.update(client_key, unclaimed)

    def cancel_reset(self, family: int, key: bytes) -> None:
        """Cancels a client's pending reset, because a host has been found to own the session.

        If the owner's reply to a flooded segment was lost, the client will retransmit the segment.
        Such a retransmission must not cause a reset.
        """
        self._maps["lost_clients"].delete(self._client_key(family, key))

    def set_complete(self, as_of: int) -> None:
        """Records that the tables contain every session that opened before `as_of`."""
        order_stores()  # The claims must be visible before the time that vouches for them.
        self._maps["complete_as_of"].update(FIRST, max(0, as_of).to_bytes(8, "little"))

    def needs_follow_up(self, family: int, key: bytes) -> bool:
        """Returns whether the agent must follow up on a client to make sure that it is reset.

        No follow-up is needed for a client that was reset while its retransmission timeout was
        short. If that reset is lost, the client soon retransmits by itself.
        """
        is_done, _, _ = self._flags(family, key)
        return not is_done

    def is_quiet(self, family: int, key: bytes, since: int = 0) -> bool:
        """Returns whether a client needs a tickle, because it may send nothing by itself.

        Returns False if the client was already reset, or if it sent data to this host and will
        therefore retransmit. The records never expire, so one from before `since` is ignored.
        """
        _, is_reset, has_data = self._flags(family, key, since)
        return not (is_reset or has_data)

    def _flags(self, family: int, key: bytes, since: int = 0) -> tuple[bool, bool, bool]:
        client = self._maps["lost_clients"].lookup(self._client_key(family, key))
        return lost_client_flags(client, since) if client else (False, False, False)

    def _client_key(self, family: int, key: bytes) -> bytes:
        return session_hash(self._hash_keys[family], key).to_bytes(8, "little")


def hash_key(maps: Mapping[str, BpfMap], family: int) -> bytes:
    """Returns the secret key with which the programs hash the sessions of an address family."""
    header = maps[f"sessions{family}"].lookup(FIRST)
    assert header is not None
    return hash_key_in(header)
