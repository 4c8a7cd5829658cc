# SPDX-License-Identifier: BSD-2-Clause
"""Runs the grace period of a failed host, and then sets the reset policy for all its clients.

If this agent is killed, and not just restarted, within `silence_s` of another host's crash, its XDP
program holds that host's clients for up to 4 seconds more. They are reset when they next send.
"""

from __future__ import annotations

from typing import Final

from pyxdp_gossip._native import HOLD, RESET, RESET_ON_RETRANSMIT
from pyxdp_gossip.gossip.events import SessionsLost
from pyxdp_gossip.gossip.reset.pending import PendingChecks
from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.member_table import HostFailure, MemberTable
from pyxdp_gossip.units import NS_PER_S

RETAIN_NS: Final = 60 * NS_PER_S
"""How long lost sessions stay in the tables. Every client of those sessions that can be reached has
been found and reset by then. If a client that was unreachable sends a packet later, the packet is
handled as a miss."""


class FailedHosts:
    """Sets the reset policy for the sessions that a host has lost.

    A host loses all its sessions if it dies, leaves or becomes unreachable. After a restart, it
    loses the sessions that it no longer has.

    The policy is `HOLD` during the grace period (`state/grace.py`), because the host may come
    back. The policy then becomes `RESET`: a host that receives a packet of a lost session
    passes the packet to its own stack, which resets the client.

    In two cases a client may still be served, so the policy becomes `RESET_ON_RETRANSMIT` instead,
    which resets only the clients that retransmit:

    * The failed host is unreachable, but floods may still reach it.
    * Another host's agent is down or late. That host may have a newer session from the same client
      port, which is in no table.
    """

    def __init__(self, context: Context, members: MemberTable, pending: PendingChecks) -> None:
        self._grace = members.grace
        self._emit = context.emit
        self._members = members
        self._pending = pending

    def next_timer(self) -> int | None:
        """Returns when the next grace period ends, in ns.

        The default grace period of 3 s ends just before the fourth retransmission of a client whose
        retransmission timeout starts at 200 ms and doubles each time.
        """
        waiting = [
            failure for failure in self._members.failures.values() if failure.reset_policy == HOLD
        ]
        return min((self._grace.ends_at(failure.reached_at) for failure in waiting), default=None)

    def handle_timer(self, now: int) -> None:
        """Reports new failures, and ends the grace periods that are over. Runs every iteration."""
        failures = self._members.failures
        if not failures:
            return
        if any(failure.decided_at is None for failure in failures.values()):
            self._pending.drop_failed_hosts_clients()
        all_running = self._all_agents_running()
        for host, failure in list(failures.items()):
            if failure.decided_at is None:
                failure.decided_at = now
                self._report(host, failure)
            ends_at = self._grace.ends_at(failure.reached_at)
            since = max(failure.decided_at, ends_at - self._grace.length_ns)  # It skips outages.
            if now >= since + RETAIN_NS and not failure.is_unreachable:
                self._members.forget_failure(host)
            elif now >= ends_at:
                self._end_grace_period(host, failure, all_running)

    def _end_grace_period(self, host: int, failure: HostFailure, all_running: bool) -> None:
        policy = RESET if all_running and not failure.is_unreachable else RESET_ON_RETRANSMIT
        if policy != failure.reset_policy:
            failure.reset_policy = policy
            self._members.apply_reset_policy(host, failure)
            self._report(host, failure)

    def _all_agents_running(self) -> bool:
        """Returns whether every active and reachable host has a running agent."""
        stopped = map(self._members.get, self._members.active() - self._members.running)
        return all(member is None or member.is_cut_off for member in stopped)

    def _report(self, host: int, failure: HostFailure) -> None:
        self._emit(SessionsLost(host, failure.reset_policy, was_dead=failure.was_dead))
