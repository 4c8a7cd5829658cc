# SPDX-License-Identifier: BSD-2-Clause
"""Detects that this agent was stalled between two calls of the gossip core."""

from __future__ import annotations

from collections.abc import Callable

from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.units import NS_PER_MS

# The margin for detecting a stall, in iterations of the agent's event loop. The agent counts as
# stalled if it did not run for a heartbeat interval plus this margin.
STALL_ITERATIONS = 2


class StallDetector:
    """Notifies the parts of a stall, so that it does not make other hosts look failed.

    The parts are notified at most once per grace period, because an agent on a busy machine is late
    all the time. Such an agent still reads all queued datagrams in each iteration, so it does not
    miss any heartbeats. Extending its timeouts again and again would only delay the reset of a
    failed host's clients.

    Args:
        resume: is called with the current time and the stall's duration, in ns.
    """

    def __init__(self, context: Context, resume: Callable[[int, int], None], now: int) -> None:
        timing = context.timing
        self._counters = context.counters
        self._resume = resume
        self.last_call_at = now
        self._grace_ns = timing.silence_ms * NS_PER_MS
        self._stalled_at = now - self._grace_ns
        self._threshold_ns = (timing.heartbeat_ms + STALL_ITERATIONS * timing.turn_ms) * NS_PER_MS

    def check(self, now: int) -> None:
        """Records a call of the core, and handles a stall since the previous call."""
        pause = now - self.last_call_at
        if pause > self._threshold_ns:
            self._counters.add("stalls")
            if now - self._stalled_at > self._grace_ns:
                self._stalled_at = now
                self._resume(now, pause)
        self.last_call_at = now
