# SPDX-License-Identifier: BSD-2-Clause
"""Distinguishes a peer's restart or stall from a lasting silence. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from pyxdp_gossip.agent.announce.facts import Peer

RESTART_NS: Final = 15_000_000_000
"""How long a withdrawn host waits for a silent peer. A loaded machine starts an agent in 10 s."""


class SilenceTimer:
    """Tracks since when each peer has had no current report."""

    def __init__(self) -> None:
        self._since: dict[int, int] = {}

    def mark_awaited(self, peers: Collection[Peer], now: int) -> list[Peer]:
        """Returns the peers with `is_awaited` set. `now` is in ns."""
        silent = (peer.host for peer in peers if not (peer.is_running and peer.report))
        self._since = {host: self._since.get(host, now) for host in silent}
        awaited = {host for host, since in self._since.items() if now - since < RESTART_NS}
        return [replace(peer, is_awaited=True) if peer.host in awaited else peer for peer in peers]

    def reset(self) -> None:
        """Forgets all silences. Call it while the peers are not observed, as they may return."""
        self._since.clear()
