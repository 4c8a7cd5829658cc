# SPDX-License-Identifier: BSD-2-Clause
"""Maps an authenticated datagram to the member that sent it, and detects duplicate host ids."""

from __future__ import annotations

from pyxdp_gossip.gossip.events import DuplicateHost
from pyxdp_gossip.gossip.membership.challenge import Challenger, comes_from
from pyxdp_gossip.gossip.membership.failure_detector import FailureDetector
from pyxdp_gossip.gossip.membership.heartbeats import Heartbeats
from pyxdp_gossip.gossip.membership.welcome import HelloResponder
from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.state.outbox import Endpoint
from pyxdp_gossip.gossip.state.rate_limit import OncePerInterval
from pyxdp_gossip.gossip.wire.header import DatagramType, Header
from pyxdp_gossip.gossip.wire.messages import (
    Duplicate,
    Heartbeat,
    Hello,
    HostState,
    Members,
    Message,
)
from pyxdp_gossip.units import NS_PER_S


class Senders:
    """Identifies members by incarnation and address, and passes other senders to `Challenger`."""

    def __init__(
        self,
        context: Context,
        members: MemberTable,
        failure_detector: FailureDetector,
        challenger: Challenger,
        hello_responder: HelloResponder,
    ) -> None:
        self._counters = context.counters
        self._members = members
        self._failure_detector = failure_detector
        self._challenger = challenger
        self._hello_responder = hello_responder

    def identify(
        self, header: Header, messages: list[Message], endpoint: Endpoint, now: int
    ) -> Member | None:
        """Returns the member that sent a datagram, or None if the datagram must be ignored.

        A datagram that completes a challenge makes its sender a member.
        """
        member = self._members.get(header.sender)
        if member is not None:
            if (header.incarnation, header.salt) == (member.incarnation, member.salt):
                if endpoint != member.endpoint and not comes_from(
                    member.address, messages, endpoint
                ):
                    self._counters.add("wrong_source")
                    return None
                return member if self._failure_detector.on_datagram(member, endpoint, now) else None
            # The datagram is not from the member's current incarnation. If it is from an older
            # one, it is refused without a challenge, except in these cases:
            # * The member's agent is not running. A failed host may return with its clock set
            #   back, and thus with a lower incarnation number.
            # * The number is equal, but the member's salt is still unknown, because the member is
            #   known only from a member list.
            # * The sender has another address. It may be a clone, which is challenged so that it
            #   can be notified that its id is taken.
            is_older = header.incarnation < member.incarnation or (
                header.incarnation == member.incarnation and member.salt is not None
            )
            if member.agent_is_running and is_older and str(member.address) == endpoint[0]:
                self._counters.add("old_incarnation")
                return None
        member = self._challenger.on_datagram(header, messages, endpoint, now)
        if member is None:
            self._welcome_non_member(header, messages, endpoint, now)
        return member

    def _welcome_non_member(
        self, header: Header, messages: list[Message], endpoint: Endpoint, now: int
    ) -> None:
        """Replies to the HELLOs of a sender that is not a member yet.

        Each of two new incarnations accepts the other only after a reply to its own HELLO. If only
        members got replies, neither would ever become a member.
        """
        for message in messages:
            if isinstance(message, Hello) and comes_from(None, messages, endpoint):
                self._hello_responder.welcome(message, header, endpoint, now)


class DuplicateIdDetector:
    """Handles datagrams that carry this host's own id.

    Such a datagram is either looped back, or comes from another host with the same id. In the
    second case, one host continues and orders the other host to stop. A host that has joined has
    precedence over a host that has not. The incarnation numbers alone cannot decide, because they
    come from the hosts' clocks: a new clone whose clock is behind would look older. If both or
    neither have joined, the older incarnation has precedence. A host whose XDP program was attached
    before its agent started counts as joined.
    """

    def __init__(self, context: Context, members: MemberTable, heartbeats: Heartbeats) -> None:
        self._local = context.local
        self._members = members
        self._incarnation = context.incarnation
        self._outbox = context.outbox
        self._counters = context.counters
        self._emit = context.emit
        self._heartbeats = heartbeats
        self._warned = OncePerInterval(NS_PER_S, 1)
        self._stopped_by: Endpoint | None = None
        # Whether the other host is still joining, by its incarnation and salt.
        self._joining: dict[tuple[int, int], bool] = {}

    def on_datagram(
        self, header: Header, messages: list[Message], endpoint: Endpoint, now: int
    ) -> None:
        """Handles a datagram whose sender has this host's id."""
        own = (self._incarnation.number, self._incarnation.salt)
        theirs = (header.incarnation, header.salt)
        if theirs == own:
            self._counters.add("own_datagrams")
            return
        self._counters.add("duplicate_host")
        for message in messages:
            if isinstance(message, Heartbeat):
                self._joining = {theirs: message.state is HostState.JOINING}
        is_newcomer = not (self._heartbeats.joined or self._local.was_serving)
        # The host with the lower tuple of (is joining, incarnation) has precedence. Until a
        # heartbeat shows the other host's state, that host is assumed to be joining if this host's
        # XDP program was attached before the agent started (`was_serving`).
        if (self._joining.get(theirs, self._local.was_serving), theirs) > (is_newcomer, own):
            if self._warned.allow(endpoint, now):
                self._emit(DuplicateHost(fatal=False, address=endpoint))
            duplicate = Duplicate(header.sender, header.incarnation)
            self._outbox.put(endpoint, DatagramType.MEMBERSHIP, duplicate)
            # The peers do not accept the other host as long as they receive this host's heartbeats,
            # so a heartbeat is sent now.
            self._heartbeats.send_soon(now)
        elif Duplicate(self._incarnation.host, self._incarnation.number) in messages:
            # The DUPLICATE names this incarnation, so it cannot be an old datagram being replayed.
            self._stop(endpoint)

    def on_members(self, members: Members) -> None:
        """Stops a newcomer if a peer reports that a host at another address has its id.

        This host counts as a newcomer until it has joined and has received some peer's snapshot,
        which shows that the peer has accepted it.
        """
        for entry in members.entries:
            if entry.host != self._local.host or entry.address == self._local.address:
                continue
            if not (
                self._heartbeats.joined and any(member.has_snapshot for member in self._members)
            ):
                self._stop((str(entry.address), entry.tunnel_port))

    def _stop(self, other: Endpoint) -> None:
        if other != self._stopped_by:
            self._stopped_by = other
            self._emit(DuplicateHost(fatal=True, address=other))
