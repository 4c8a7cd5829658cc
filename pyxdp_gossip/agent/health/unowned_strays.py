# SPDX-License-Identifier: BSD-2-Clause
"""Detects that hosts outside this POP serve its VIPs, as when multicast does not cross racks.

When next hops change, the connections of such hosts arrive here, and are reset because no member
owns them. The check counts these resets in a short window, and rules out their other causes:

* Port scans and ACK floods carry no data, so only clients that sent data count.
* A flood with data exceeds the rate limit for socket queries, and never retransmits. Each miss
  above that limit therefore cancels one reset by the agent. Real clients above the limit do
  retransmit, and count when the XDP program resets them. While the tables are incomplete, a far
  higher limit applies, so the agent's resets do not count.
* A few clients always send on connections that ended long ago, so the resets must amount to a
  share of this host's own sessions.
* The stack may have a connection that no XDP program can find, as behind a data plane that
  translates without conntrack. So the count never exceeds the resets that the kernel really sent.
* The clients of a failed host have no owner either, so nothing counts for a while after a failure.

A pool of connections that the proxy has closed long ago sends the same packets, because no host
remembers them. The problem is therefore a warning that names both causes, and causes no action.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from pyxdp_gossip.event_records import needs_agent_in, session_in
from pyxdp_gossip.gossip.events import ResetWanted
from pyxdp_gossip.units import NS_PER_S

WINDOW_NS: Final = 5 * NS_PER_S
CLIENTS_MIN: Final = 10
SESSIONS_PER_CLIENT_MAX: Final = 20  # The resets must be at least 5 % of this host's sessions.
# A client of a failed host retransmits within this time, which is Linux's TCP_RTO_MAX.
AFTER_FAILURE_NS: Final = 120 * NS_PER_S


class MissTotals(NamedTuple):
    """Counters that only increase while the services stay the same.

    Attributes:
        unqueried: the misses that exceeded the rate limit for socket queries.
        lost: the packets of failed hosts' sessions that the XDP program passed on for a reset.
        sent: the resets that the kernel sent in reply to injected segments, and all its other
            resets. It is None if the kernel does not allow counting them.
    """

    unqueried: int
    lost: int
    sent: tuple[int, int] | None


class UnownedStraysCheck:
    """Counts the active clients that no member owns. Times are in ns of CLOCK_MONOTONIC.

    A window begins with a reset, so the check reads no counter while no client is reset.

    Args:
        read_totals: returns the current counters.
    """

    def __init__(self, read_totals: Callable[[], MissTotals]) -> None:
        self._read_totals = read_totals
        self._totals = read_totals()
        # The rate limit for socket queries bounds the size of this set.
        self._agent_resets: set[bytes] = set()
        self._xdp_resets_before = 0
        self._window_ends_at: int | None = None
        # The clock starts at boot, and a reboot also leaves this host's clients without an owner.
        self._failed_at = 0

    def on_sessions_lost(self, now: int) -> None:
        """Suspends the check, because a host has failed."""
        self._failed_at = now

    def on_reset_wanted(self, event: ResetWanted, now: int) -> None:
        """Counts a client that the agent resets, if the client has sent data."""
        if not (event.is_lost or needs_agent_in(event.record)):
            self._agent_resets.add(session_in(event.record))
        self._window_ends_at = self._window_ends_at or now + WINDOW_NS

    def check(self, xdp_resets: int, sessions: int, now: int) -> int:
        """Returns the number of unowned clients if a window has ended with too many, or else 0.

        Args:
            xdp_resets: the number of clients that the XDP program has reset so far.
            sessions: the number of sessions that this host owns.
        """
        if xdp_resets > self._xdp_resets_before:
            self._window_ends_at = self._window_ends_at or now + WINDOW_NS
        if self._window_ends_at is None or now < self._window_ends_at:
            return 0
        clients = self._end_window(xdp_resets)
        if now < self._failed_at + AFTER_FAILURE_NS:
            return 0
        return clients if clients >= max(CLIENTS_MIN, sessions // SESSIONS_PER_CLIENT_MAX) else 0

    def _end_window(self, xdp_resets: int) -> int:
        before, self._totals = self._totals, self._read_totals()
        by_agent = len(self._agent_resets) - (self._totals.unqueried - before.unqueried)
        by_xdp = xdp_resets - self._xdp_resets_before - (self._totals.lost - before.lost)
        if self._totals.sent and before.sent:
            by_agent = min(by_agent, self._totals.sent[0] - before.sent[0])
            by_xdp = min(by_xdp, self._totals.sent[1] - before.sent[1])
        self._agent_resets.clear()
        self._xdp_resets_before, self._window_ends_at = xdp_resets, None
        return max(0, by_agent) + max(0, by_xdp)
