# SPDX-License-Identifier: BSD-2-Clause
"""Joins the POP: sends HELLOs until a member replies, and reports when this host is synced."""

from __future__ import annotations

from pyxdp_gossip.gossip.events import MemberState, Synced
from pyxdp_gossip.gossip.membership.heartbeats import Heartbeats
from pyxdp_gossip.gossip.membership.hello import HelloSender
from pyxdp_gossip.gossip.replication.snapshot_client import SnapshotClient
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.wire.messages import Welcome
from pyxdp_gossip.units import NS_PER_MS

# The number of members that must have finished their own join for this host to consider its member
# list complete. From then on, it does not wait for further members to appear.
WELCOMES_ENOUGH = 2


class Join:
    """Reports *synced* once the tables have all members' snapshots.

    It first reports *partial* after a timeout, or if a full table has refused a member's sessions.

    Attributes:
        synced: whether all members' snapshots have arrived.
    """

    def __init__(
        self,
        context: Context,
        members: MemberTable,
        heartbeats: Heartbeats,
        hellos: HelloSender,
        snapshot_client: SnapshotClient,
        now: int,
    ) -> None:
        timing = context.timing
        self._emit = context.emit
        self._members = members
        self._heartbeats = heartbeats
        self._hellos = hellos
        self._snapshot_client = snapshot_client
        self._hello_interval_ns = timing.hello_interval_ms * NS_PER_MS
        self._timeout_ns = timing.join_timeout_ms * NS_PER_MS
        self._alone_ns = timing.alone_ms * NS_PER_MS
        self._settle_ns = timing.settle_ms * NS_PER_MS
        # The time of the next HELLO to the group, or None if no more are needed.
        self._hello_at: int | None = now
        # The time from which the join's timeouts count. Each HELLO that is late postpones it by as
        # much, because an agent that is loading its programs or gets no CPU cannot be replied to.
        self._begun_at = now
        self._has_unreadable_peer = False
        self._has_group = context.has_group
        self._multicast = context.multicast
        self._backoff_ns = self._backoff_min_ns = timing.services_ms * NS_PER_MS
        self._backoff_max_ns = timing.services_most_ms * NS_PER_MS
        self._members_at = None if context.has_group else now + self._backoff_ns
        self._member_index = 0
        self._awaits_repair = False
        self.synced = False

    def on_welcome(self, delivery: MemberDatagram, welcome: Welcome) -> None:
        """Stops the HELLOs to the group once a member has replied to a member list request."""
        if self._hellos.is_member_list_reply(welcome):
            self._hello_at = None
            if welcome.unsettled_ms:
                delivery.member.settled_at = delivery.now + welcome.unsettled_ms * NS_PER_MS

    def on_unreadable_peer(self) -> None:
        """Records that a peer exists, although this host cannot read that peer's datagrams."""
        self._has_unreadable_peer = True

    def request_member_lists(self, now: int) -> None:
        """Starts the requests for member lists, because multicast may not reveal all hosts."""
        self._backoff_ns = self._backoff_min_ns
        due = now if self._members_at is None else now + self._backoff_ns
        self._members_at = min(due, self._members_at or due)

    # ---- timers ----

    def next_timer(self) -> int | None:
        """Returns when to send a HELLO, request a snapshot or end the join, in ns."""
        concludes_at = None if self._heartbeats.joined else self._concludes_at()
        times = self._snapshot_client.next_timer(), self._members_at, self._hello_at, concludes_at
        return min((time for time in times if time is not None), default=None)

    def handle_timer(self, now: int) -> None:
        """Sends the HELLOs and snapshot requests that are due, and ends the join when it can."""
        if self._hello_at is not None and now >= self._hello_at:
            self._begun_at += now - self._hello_at
            self._hello_at = now + self._hello_interval_ns
            self._hellos.send_request(None, self._hellos.next_request(), now, pull=False)
        if self._members_at is not None and now >= self._members_at:
            self._request_member_list(now)
        self._snapshot_client.handle_timer(now)
        if not self.synced:
            self._conclude(now)
        elif self._awaits_repair and not self._lacks_refused_sessions():
            self._awaits_repair = False
            self._emit(Synced(partial=False))

    def _request_member_list(self, now: int) -> None:
        """Requests the member list from the next member, round robin and with exponential backoff.

        Without multicast, two hosts that started at the same time might otherwise never learn of
        each other. With a group, the requests go to the members whose multicast is missing, and end
        when there are none.
        """
        self._members_at = now + self._backoff_ns
        self._backoff_ns = min(2 * self._backoff_ns, self._backoff_max_ns)
        known = [
            member.endpoint
            for member in self._members
            if member.agent_is_running and member.endpoint
        ]
        if self._has_group:
            known = [peer for peer in known if not self._multicast.is_recent(peer[0], now)]
            self._members_at = self._members_at if known else None
        if known:
            self._member_index += 1
            endpoint = known[self._member_index % len(known)]
            self._hellos.send_request(endpoint, self._hellos.next_request(), now, pull=False)

    # ---- the end of the join ----

    def _conclude(self, now: int) -> None:
        if self._is_complete() and now >= self._concludes_at():
            # Waiting would not help, because a table of a configured size may stay full.
            self._awaits_repair = self._lacks_refused_sessions()
            self.end(synced=True)
            # If the member lists were lost, the other hosts show themselves by their heartbeats.
            self._members.settle_with_peers(now + self._settle_ns)
            self._emit(Synced(partial=self._awaits_repair))
        elif not self._heartbeats.joined and now >= self._gives_up_at():
            self.end(synced=False)
            self._emit(Synced(partial=True))

    def end(self, *, synced: bool) -> None:
        """Announces this host as active from now on, and stops the HELLOs to the group."""
        self.synced = synced
        self._heartbeats.joined = True
        self._hello_at = None

    def _is_complete(self) -> bool:
        if self._has_unreadable_peer and self._snapshot_client.first_at is None:
            return False
        return not any(_is_pending(member) for member in self._members)

    def _lacks_refused_sessions(self) -> bool:
        return any(member.was_refused and member.state.active for member in self._members)

    def _concludes_at(self) -> int:
        if not self._is_complete():
            return self._gives_up_at()
        if sum(member.established for member in self._members) >= WELCOMES_ENOUGH:
            return 0
        if self._snapshot_client.first_at is not None:
            return self._snapshot_client.first_at + self._settle_ns
        return self._begun_at + self._alone_ns

    def _gives_up_at(self) -> int:
        return self._begun_at + self._timeout_ns


def _is_pending(member: Member) -> bool:
    """Returns whether the join must wait for this member's snapshot, or for its probe reply."""
    if member.agent_is_running:
        return not member.has_snapshot
    return member.salt is None and member.state is MemberState.SUSPECT
