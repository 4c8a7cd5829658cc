# SPDX-License-Identifier: BSD-2-Clause
"""Expires the application's claims that become idle."""

from __future__ import annotations

import sys
from collections import OrderedDict
from typing import Final

from pyxdp_gossip._native import pack_event
from pyxdp_gossip.event_records import EventKind

# The most claims that one call of `Claims.expire` removes, which takes a few milliseconds. Further
# expired claims wait for the next call.
RELEASE_BATCH: Final = 4096


class Claims:
    """This host's claims, ordered by when each was last made or renewed.

    All claims have the same time to live, so the oldest claim is always the next to expire. Expiry
    therefore needs no sorting and no scan. Times are in ns of CLOCK_MONOTONIC.

    Args:
        idle_ns: how long a claim lasts. With 0, claims never expire and are not stored.
        capacity: the maximum number of claims, which is the tables' configured size. If there
            are more claims, the oldest expire early.
    """

    def __init__(self, idle_ns: int, capacity: int) -> None:
        self._idle_ns = idle_ns
        self._capacity = capacity
        # A plain dict would be slow, because finding its first key scans over the deleted entries.
        self._claimed_at: OrderedDict[bytes, int] = OrderedDict()

    def __len__(self) -> int:
        return len(self._claimed_at)

    def renew(self, session: bytes, now: int) -> None:
        """Adds or renews a claim, given its identifier from `session_in`."""
        if self._idle_ns:
            self._claimed_at[session] = now
            self._claimed_at.move_to_end(session)

    def drop(self, session: bytes) -> None:
        """Removes a claim that the application has released."""
        self._claimed_at.pop(session, None)

    def expire(self, now: int, *, is_drained: bool = False) -> bytes:
        """Removes up to RELEASE_BATCH claims that are idle, drained or above the capacity.

        Returns:
            The struct xg_event records that close their sessions.
        """
        closed: list[bytes] = []
        while self._claimed_at and len(closed) < RELEASE_BATCH:
            session = next(iter(self._claimed_at))
            is_idle = is_drained or now - self._claimed_at[session] >= self._idle_ns
            if not is_idle and len(self._claimed_at) <= self._capacity:
                break
            del self._claimed_at[session]
            closed.append(close_record(session, now))
        return b"".join(closed)


def close_record(session: bytes, now: int) -> bytes:
    """Builds the CLOSE record for a session identifier, as returned by `session_in`."""
    return pack_event(EventKind.CLOSE, session[0], slot_of(session), session[3:5], session[5:], now)


def slot_of(session: bytes) -> int:
    """Returns the service's slot in a session identifier from `session_in`."""
    return int.from_bytes(session[1:3], sys.byteorder)
