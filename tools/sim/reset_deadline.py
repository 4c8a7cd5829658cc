# SPDX-License-Identifier: BSD-2-Clause
"""Checks that the clients of ended sessions are reset in time."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from tools.sim.agents import VirtualAgents
from tools.sim.host import MS, Host

RTO_FIRST_NS = 200 * MS  # A client's initial retransmission timeout, which doubles each time.
# The upper limit of a client's retransmission timeout. A real client backs off further, but the
# agents prompt a dead host's clients to retransmit, and this limit models that.
RTO_MAX_NS = 800 * MS
# The time allowed beyond the grace period, for two rounds of queries and one retransmission.
DEADLINE_MARGIN_NS = 1000 * MS


@dataclass(slots=True)
class _Waiting:
    host: Host
    since: int
    rto_ns: int = RTO_FIRST_NS


class ResetDeadline:
    """Retransmits the packets of unanswered clients, and reports clients that wait too long.

    Args:
        agents: provides the clock and records the violations.
        hosts: the hosts by id. The router sends a client to the same host while that host is up.
        arrive: delivers a client's packet to a host, and returns whether any host replied.
    """

    def __init__(
        self,
        agents: VirtualAgents,
        hosts: Mapping[int, Host],
        arrive: Callable[[int, Host], bool],
    ) -> None:
        self._agents = agents
        self._hosts = hosts
        self._limit = agents.timing.silence_ms * MS + DEADLINE_MARGIN_NS
        self._arrive = arrive
        self._waiting: dict[int, _Waiting] = {}

    def __contains__(self, client: int) -> bool:
        return client in self._waiting

    def begin(self, client: int, host: Host) -> None:
        """Starts the deadline for a client that sent on an ended session and got no reply."""
        if client not in self._waiting:
            now = self._agents.now
            waiting = self._waiting[client] = _Waiting(host, now)
            self._agents.at(now + waiting.rto_ns, partial(self._retransmit, client, waiting))

    def end(self, client: int) -> None:
        """Cancels the deadline of a client that has been reset."""
        self._waiting.pop(client, None)

    def restart(self, host: Host) -> None:
        """Restarts the deadlines at a host, because another agent now checks its clients."""
        for waiting in self._waiting.values():
            if waiting.host is host:
                waiting.since = self._agents.now

    def _retransmit(self, client: int, waiting: _Waiting) -> None:
        if self._waiting.get(client) is not waiting:
            return
        now = self._agents.now
        if not waiting.host.up:  # If no host is up, the client waits until one is.
            waiting.host = next((host for host in self._hosts.values() if host.up), waiting.host)
            waiting.since = now
        if not waiting.host.runs or waiting.since < waiting.host.runs_since:
            waiting.since = now  # The deadline counts from the first packet that an agent can see.
        elif now - waiting.since > self._limit:
            self._agents.violated(
                f"client {client} was not reset by host {waiting.host.id} in time"
            )
        if waiting.host.up and self._arrive(client, waiting.host):
            self.end(client)
            return
        waiting.rto_ns = min(2 * waiting.rto_ns, RTO_MAX_NS)
        self._agents.at(now + waiting.rto_ns, partial(self._retransmit, client, waiting))
