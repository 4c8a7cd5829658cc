# SPDX-License-Identifier: BSD-2-Clause
"""Decides whether the session tables are complete.

If they are, a session that is absent from them exists on no host.
"""

from __future__ import annotations

from collections.abc import Mapping

from pyxdp_gossip._native import SessionTable
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.gossip.membership.join import Join
from pyxdp_gossip.gossip.replication.anti_entropy import DigestComparer
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.units import NS_PER_MS


class Completeness:
    """Determines whether the session tables are complete. All times are in ns.

    The tables are complete if three conditions hold for every host: its agent is running, its log
    has arrived without a gap, and its digest matches the tables.

    Args:
        tables: maps the IP version (4 or 6) to its session table.
    """

    def __init__(
        self,
        timing: Timing,
        members: MemberTable,
        join: Join,
        comparer: DigestComparer,
        tables: Mapping[int, SessionTable],
    ) -> None:
        self._grace_ns = timing.silence_ms * NS_PER_MS
        # The longest delay until a new session is in this host's tables. The session first waits in
        # its owner's pending batch, and the batch then waits for this agent's next iteration.
        self._lag_ns = (timing.calm_interval_ms + timing.turn_ms) * NS_PER_MS
        self._members = members
        self._join = join
        self._comparer = comparer
        self._tables = tables
        self._disproved_until = 0
        self._refused = 0

    def disprove(self, now: int) -> None:
        """Marks the tables as incomplete for one grace period.

        This method is called when a socket query has found a session that the tables lack, for
        example a connection whose owner has a full accept queue. The tables then probably lack
        other sessions too.
        """
        self._disproved_until = now + self._grace_ns

    def as_of(self, now: int) -> int | None:
        """Returns the time up to which the tables are complete.

        The tables have every session that opened before that time.

        Returns None if no such time is known, because even an old session may be missing.
        """
        self._follow_refusals(now)
        members = [member for member in self._members if member.state.active]
        if (
            not self._join.synced
            or now < max(self._members.settled_at, self._disproved_until)
            or not all(map(self._is_synced, members))
        ):
            return None
        return min((member.position_at for member in members), default=now) - self._lag_ns

    def _follow_refusals(self, now: int) -> None:
        """Marks the tables as incomplete after a full one has refused an entry.

        The mark lasts until the digests have had time to show whether the entry is still missing.
        """
        refused = sum(table.refused for table in self._tables.values())
        if refused != self._refused:
            self._refused = refused
            self.disprove(now)

    def _is_synced(self, member: Member) -> bool:
        is_behind = member.batches.missing or member.batches.behind or member.is_catching_up
        return (
            member.agent_is_running
            and member.has_snapshot
            and member.all_services_known  # Otherwise the digests cannot be compared.
            and not (is_behind or member.is_unreachable)
            and not self._comparer.has_mismatch(member)
        )
