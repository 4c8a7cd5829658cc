# SPDX-License-Identifier: BSD-2-Clause
"""Handles the misses that exceed the rate limit for socket queries."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from pyxdp_gossip.event_records import each_record, needs_agent_in, session_in
from pyxdp_gossip.gossip.events import OutgoingEvent, RetransmitWanted, TablesComplete
from pyxdp_gossip.units import NS_PER_MS

CLIENTS_MAX: Final = 32_768
CHECK_INTERVAL_NS: Final = 50 * NS_PER_MS
# The time without a packet after which a client is prompted to retransmit. A client that has not
# backed off retransmits by itself within this time.
QUIET_NS: Final = 500 * NS_PER_MS
# How long a client is remembered while the tables are incomplete. If the tables have not become
# complete by then, they probably will not.
RETAIN_NS: Final = 10_000 * NS_PER_MS


class QueryOverflow:
    """Lets the XDP program reset the clients for which no query was sent.

    Once this class reports that the tables are complete, the XDP program resets each such client
    when it retransmits (csrc/bpf/lib/lost_clients.h). After an outage, a client may have backed off
    for many seconds, so a client that stays quiet is prompted to retransmit. A client that sent no
    data has nothing to retransmit. It is handed back for a query, because the clients with data no
    longer compete for its rate limit.

    Args:
        complete_as_of: the method `Completeness.as_of`.
    """

    def __init__(
        self,
        complete_as_of: Callable[[int], int | None],
        emit: Callable[[OutgoingEvent], None],
    ) -> None:
        self._complete_as_of = complete_as_of
        self._emit = emit
        self._check_at = 0
        self._latest: OrderedDict[bytes, tuple[int, bytes]] = OrderedDict()
        """Maps each session to the arrival time and record of its last packet, oldest first."""

    def add(self, records: Iterable[bytes], now: int) -> None:
        """Adds misses, each given as one struct xg_event."""
        for record in records:
            session = session_in(record)
            self._latest.pop(session, None)
            if len(self._latest) < CLIENTS_MAX:
                self._latest[session] = now, record

    def next_timer(self) -> int | None:
        """Returns when the tables are checked next, in ns, or None if no client is waiting."""
        return self._check_at if self._latest else None

    def handle_timer(self, now: int) -> list[bytes]:
        """Reports that the tables are complete, and prompts the quiet clients to retransmit.

        Returns:
            The misses of those clients that only the agent can reset.
        """
        if not self._latest or now < self._check_at:
            return []
        self._check_at = now + CHECK_INTERVAL_NS
        as_of = self._complete_as_of(now)
        if as_of is None:
            self._pop_until(now - RETAIN_NS)
            return []
        self._emit(TablesComplete(as_of))
        if quiet := self._pop_until(min(as_of, now - QUIET_NS)):
            self._emit(RetransmitWanted(quiet, are_many=True))
        return [record for record in each_record(quiet) if needs_agent_in(record)]

    def _pop_until(self, until: int) -> bytes:
        records: list[bytes] = []
        while self._latest:
            session, (received_at, record) = next(iter(self._latest.items()))
            if received_at > until:
                break
            records.append(record)
            del self._latest[session]
        return b"".join(records)
