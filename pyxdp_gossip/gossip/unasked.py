# SPDX-License-Identifier: BSD-2-Clause
"""Clients whose sessions no table has, in a storm: too many to ask the other hosts for each."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from pyxdp_gossip.gossip.events import OutgoingEvent, TablesComplete, TryAgain
from pyxdp_gossip.gossip.records import session_in
from pyxdp_gossip.units import NS_PER_MS

MOST: Final = 32_768
MARGIN_NS: Final = 100 * NS_PER_MS
CHECK_EACH_NS: Final = 50 * NS_PER_MS
QUIET_IF_COMPLETE_NS: Final = 300 * NS_PER_MS  # most clients have retransmitted by then
REPEATS: Final = b""


class Unasked:
    """The XDP program resets a client that repeats its data (csrc/bpf/lost.h): after half the
    silence, or as soon as the tables are known to be complete. But after an outage a client may
    wait for many seconds before it repeats itself; so one that was heard only once is asked to.

    Args:
        complete_as_of: `Completeness.as_of`.
    """

    def __init__(
        self,
        silence: int,
        complete_as_of: Callable[[int], int | None],
        emit: Callable[[OutgoingEvent], None],
    ) -> None:
        self._quiet = silence // 2 + MARGIN_NS
        """By then the XDP program has reset those that repeated their data in time."""
        self._complete_as_of = complete_as_of
        self._emit = emit
        self._check_at = 0
        self._latest: OrderedDict[bytes, tuple[int, bytes]] = OrderedDict()
        """By session, the oldest first: when its client was heard, and its record if only once."""

    def add(self, records: Iterable[bytes], now: int) -> None:
        """Take in struct xg_event of misses, one each."""
        for record in records:
            session = session_in(record)
            if self._latest.pop(session, None) is not None:
                self._latest[session] = now, REPEATS
            elif len(self._latest) < MOST:
                self._latest[session] = now, record

    def next_timer(self) -> int | None:
        """When the tables are checked next, in ns; only while clients wait."""
        return self._check_at if self._latest else None

    def handle_timer(self, now: int) -> None:
        """Report complete tables, and ask the clients that are silent for long enough."""
        if not self._latest or now < self._check_at:
            return
        self._check_at = now + CHECK_EACH_NS
        heard_until = now - self._quiet
        if (as_of := self._complete_as_of(now)) is not None:
            self._emit(TablesComplete(as_of))
            heard_until = max(heard_until, min(as_of, now - QUIET_IF_COMPLETE_NS))
        if asked := self._take(heard_until):
            self._emit(TryAgain(asked, are_many=True))

    def _take(self, heard_until: int) -> bytes:
        records: list[bytes] = []
        while self._latest:
            session, (heard_at, record) = next(iter(self._latest.items()))
            if heard_at > heard_until:
                break
            records.append(record)
            del self._latest[session]
        return b"".join(records)
