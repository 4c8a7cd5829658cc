# SPDX-License-Identifier: BSD-2-Clause
"""Decides, without I/O, how long a new host waits for its peers.

A new host must not be announced if it sees no peers because of a misconfiguration.
"""

from __future__ import annotations

from typing import Final

from pyxdp_gossip.errors import format_count
from pyxdp_gossip.units import NS_PER_S

PEER_TIMEOUT_NS: Final = 60 * NS_PER_S
"""How long a host waits for missing peers.

The wait is limited, because a host must eventually serve clients even if it is the only one left.
"""
UNREADABLE_PEER_NS: Final = 15 * NS_PER_S
"""How long a refused gossip datagram counts as evidence that other hosts exist.

During this time, a host that has no peers does not become ready: it is probably not alone, but
unable to read the other hosts' gossip.
"""


class Readiness:
    """Tracks the reasons not to announce a new host. Times are in ns of CLOCK_MONOTONIC.

    Args:
        has_configured_peers: whether the configuration names other hosts.

    Attributes:
        was_announced: whether an earlier agent left this host announced. If so, this host does
            not wait, because all hosts may have restarted at once.
        has_joined: whether the wait is over. It stays so if the host loses its peers or its link.
        waits_for: describes what this host is waiting for, or is "".
    """

    def __init__(self, has_configured_peers: bool, now: int) -> None:
        self._has_configured_peers = has_configured_peers
        self._peer_deadline = now + PEER_TIMEOUT_NS
        self._unreadable_until = 0
        self._is_forced = False
        self.was_announced = False
        self.has_joined = False
        self.waits_for = ""

    def saw_unreadable_peer(self, now: int) -> None:
        """Records that a datagram from a POP host arrived, and could not be read."""
        self._unreadable_until = now + UNREADABLE_PEER_NS

    def force(self) -> None:
        """Stops waiting for peers, because the operator confirms that this host is alone."""
        self._is_forced = True

    def update(self, now: int, *, is_up: bool, others: int, expect: int | None) -> None:
        """Evaluates the wait again. Call it only after the join, which may have ended partial.

        Args:
            is_up: whether at least one interface is up.
            others: the number of active peers.
            expect: the configured number of hosts in the POP, including this one, or None.
        """
        self.waits_for = self._reason(now, is_up, others, expect)
        self.has_joined = not self.waits_for

    def _reason(self, now: int, is_up: bool, others: int, expect: int | None) -> str:
        if self._is_forced or self.was_announced or self.has_joined:
            return ""
        if not is_up:
            return "its interface"
        if not others and now < self._unreadable_until:
            return "hosts whose gossip it cannot read"
        needed = (expect or 1 + self._has_configured_peers) - 1
        if others < needed and now < self._peer_deadline:
            return format_count(needed - others, "more host")
        return ""
