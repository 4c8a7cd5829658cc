# SPDX-License-Identifier: BSD-2-Clause
"""Detects and explains what goes wrong only when an agent runs inside another program."""

from __future__ import annotations

import resource
import select
import sys
import time
from collections import deque
from contextlib import suppress
from typing import Final

from pyxdp_gossip.agent import stopping
from pyxdp_gossip.agent.agent import Agent
from pyxdp_gossip.agent.health.load import FLOODED, FORWARDED
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.errors import HostError, format_count
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

USE_REMOTE_NODE: Final = "start the agent with `pyxdp-gossip run`, and use RemoteNode instead"
# An idle iteration of the event loop takes at most HOUSEKEEPING_LATEST_NS, which is less than this.
LATE_NS: Final = 500 * NS_PER_MS
# An agent is starved if the GIL delays this many iterations within the window. A single delay, as
# by a garbage collection, does no harm.
LATE_ITERATIONS: Final = 3
WINDOW_NS: Final = 30 * NS_PER_S


def require_native_threads() -> None:
    """Raises HostError if monkey-patching has removed epoll, or has made threads greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    if not hasattr(select, "epoll") or (monkey and monkey.is_module_patched("threading")):
        raise HostError(
            "a Node needs epoll and a native thread, which gevent or eventlet has replaced in this "
            f"process: {USE_REMOTE_NODE}"
        )


def log_end(log: Logger, reason: str) -> None:
    """Logs an end of the agent that the program did not request."""
    text = f"the node has stopped, so this host's new sessions are not protected: {reason}"
    log.error("ended", text=text, reason=reason)


def decide_stop(agent: Agent, *, is_ctrl_c: bool) -> bool:
    """Returns whether the programs outlive a Node, if its program has not decided that.

    Without `[host] on_stop`, the program may not return, so no peer is left to await a restart.
    """
    on_stop, peers = agent.config.host.on_stop, agent.members().values()
    has_unreturnable = agent.sessions.has_unreturnable
    stays = stopping.stays_attached(on_stop, peers, has_unreturnable, is_ctrl_c=is_ctrl_c)
    if stays and not on_stop:
        with suppress(HostError, OSError):  # The program may have dropped its privileges.
            agent.report_withdrawal()
    return stays


def log_stop(agent: Agent, *, stays: bool) -> None:
    """Logs what the end of a Node means for the host."""
    if stays:
        remedy = f"run `{stopping.DETACH} FILE`, or end a Node with stop(stay_attached=False)"
        stopping.log_stay(agent.log, remedy)
    else:
        _warn_before_detach(agent)


def _warn_before_detach(agent: Agent) -> None:
    """Logs a warning if connections of this host or of a peer may depend on the XDP program."""
    peers = [member for member in agent.core.members() if member.state.active]
    sessions, has_forwarded = agent.sessions.count, True
    with suppress(HostError, OSError):  # The program may have dropped its privileges.
        has_forwarded = agent.dataplane.reports.total((*FORWARDED, *FLOODED)) > 0
    if peers and (sessions or (has_forwarded and any(peer.sessions for peer in peers))):
        text = (
            f"the node is leaving the POP with {format_count(sessions, 'session')} of its own: "
            "connections that are forwarded to this host or by it will break"
        )
        agent.log.warning("leaving with sessions", text=text, sessions=sessions)


class StarvationDetector:
    """Detects that the calling thread is late because it waits for the GIL.

    A thread that waits for the GIL wakes up once per switch interval to request it, so its
    voluntary context switches measure the wait. A thread that is frozen or lacks a CPU has few.
    """

    def __init__(self) -> None:
        self._checked_at, self._switches = time.monotonic_ns(), _voluntary_switches()
        self._late_at: deque[int] = deque(maxlen=LATE_ITERATIONS)

    def check(self) -> bool:
        """Records the end of an iteration, and returns whether it shows starvation."""
        now, switches = time.monotonic_ns(), _voluntary_switches()
        elapsed_ns = now - self._checked_at
        waited_ns = (switches - self._switches) * sys.getswitchinterval() * NS_PER_S
        self._checked_at, self._switches = now, switches
        if elapsed_ns < LATE_NS or waited_ns < LATE_NS / 2:
            return False
        self._late_at.append(now)
        return len(self._late_at) == LATE_ITERATIONS and now - self._late_at[0] < WINDOW_NS


def _voluntary_switches() -> int:
    return resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
