# SPDX-License-Identifier: BSD-2-Clause
"""Challenges each new incarnation to prove that it is running.

Without the challenge, replayed datagrams of an agent that has stopped could make it a member.
"""

from __future__ import annotations

from dataclasses import dataclass

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.gossip.membership.failure_detector import FailureDetector
from pyxdp_gossip.gossip.membership.hello import HelloSender
from pyxdp_gossip.gossip.replication.snapshot_server import SnapshotServer
from pyxdp_gossip.gossip.sealing import ForgottenError
from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.member import Incarnation, Member
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX, MemberTable
from pyxdp_gossip.gossip.state.outbox import Endpoint
from pyxdp_gossip.gossip.state.rate_limit import OncePerInterval
from pyxdp_gossip.gossip.wire.header import DatagramType, Header
from pyxdp_gossip.gossip.wire.messages import (
    Heartbeat,
    Hello,
    MemberEntry,
    Members,
    Message,
    Welcome,
)
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

# The lifetime of a `PendingJoin`. An incarnation that does not answer its challenge within this
# time is a replay, or a host that has stopped again. An incarnation that has answered, but must
# wait because its host id is in use, expires once it has sent nothing for this long.
EXPIRE_AFTER_NS = 3 * NS_PER_S


@dataclass(slots=True)
class PendingJoin:
    """The state of an incarnation that has sent datagrams, but is not a member yet."""

    incarnation: Incarnation
    since: int
    expires_at: int
    beat: Heartbeat | None = None
    proven: bool = False
    replied_at: int | None = None  # When this host last sent it a challenge or a refusal.
    challenge: int | None = None  # The request number, which a repeated challenge keeps.
    challenges: int = 0
    snapshot_request: int | None = None  # The number of its request for this host's snapshot.


def comes_from(known: Address | None, messages: list[Message], endpoint: Endpoint) -> bool:
    """Returns whether a datagram's source address is the address that its sender has announced.

    The announced address is taken from the datagram's heartbeat, or is `known` if there is none.

    The source address is not authenticated. Without this check, a datagram that is replayed from
    another address would redirect the replies to that address.
    """
    beats = (message.address for message in messages if isinstance(message, Heartbeat))
    announced = next(beats, known)
    return announced is not None and str(announced) == endpoint[0]


class Challenger:
    """Challenges each unknown incarnation, and makes it a member when it replies.

    The challenge is a HELLO with an unpredictable request number. The proof is a WELCOME that has
    this request number, and that names this host's current incarnation.
    """

    def __init__(
        self,
        context: Context,
        failure_detector: FailureDetector,
        hellos: HelloSender,
        snapshot_server: SnapshotServer,
    ) -> None:
        self._counters = context.counters
        self._outbox = context.outbox
        self._failure_detector = failure_detector
        self._hellos = hellos
        self._snapshot_server = snapshot_server
        self._interval_ns = context.timing.hello_interval_ms * NS_PER_MS
        # The key includes the source address as well as the host id, so that a second host with the
        # same id (a cloned machine) cannot overwrite the entry of the first.
        self._pending: dict[tuple[int, str], PendingJoin] = {}

    def on_datagram(
        self, header: Header, messages: list[Message], endpoint: Endpoint, now: int
    ) -> Member | None:
        """Handles a datagram from an incarnation that is not a member yet.

        Returns the new member once the incarnation is proven, and None until then. If the
        incarnation requested a snapshot while it was unproven, the snapshot is sent once the
        incarnation has become a member.
        """
        key = header.sender, endpoint[0]
        self._expire(now)
        known = self._pending.get(key)
        if not comes_from(known.beat.address if known and known.beat else None, messages, endpoint):
            # This also counts the datagrams of a sender whose first heartbeat has not arrived,
            # because such a sender has not announced any address yet.
            self._counters.add("wrong_source")
            return None
        pending = self._update_pending(key, header, messages, now)
        if pending is None or pending.beat is None:
            return None
        if not pending.proven:
            self._counters.add("unproven")
            self._challenge(pending, endpoint, now)
            return None
        holder = self._failure_detector.holder_of(header.sender, pending.beat.address)
        if holder or self._failure_detector.must_wait(pending.incarnation, pending.since, now):
            self._counters.add("held_incarnation")
            if holder:
                self._refuse(pending, holder, endpoint, now)
            return None
        del self._pending[key]
        member = self._failure_detector.admit(pending.incarnation, pending.beat, endpoint, now)
        if member is not None and pending.snapshot_request is not None:
            self._snapshot_server.start(member.host, endpoint, pending.snapshot_request, now)
        return member

    def _challenge(self, pending: PendingJoin, endpoint: Endpoint, now: int) -> None:
        """Sends the challenge, with growing pauses, because all hosts challenge a slow newcomer."""
        if self._may_reply(pending, now, pending.challenges):
            if pending.challenge is None:
                pending.challenge = self._hellos.next_request()
            pending.challenges += 1
            self._hellos.challenge(endpoint, pending.challenge, now)

    def _may_reply(self, pending: PendingJoin, now: int, intervals: int = 1) -> bool:
        pause = intervals * self._interval_ns
        if pending.replied_at is not None and now - pending.replied_at < pause:
            return False
        pending.replied_at = now
        return True

    def _refuse(self, pending: PendingJoin, holder: Member, endpoint: Endpoint, now: int) -> None:
        """Notifies a newcomer that its host id is in use by the member `holder`.

        The notice is sent only if a datagram or probe reply has arrived from `holder` since the
        newcomer appeared. Otherwise the newcomer may be the same host at a new address.
        """
        shown_at = max(holder.answered_at, holder.last_received_at if holder.salt else 0)
        if shown_at > pending.since and self._may_reply(pending, now):
            entry = MemberEntry(holder.host, holder.tunnel_port, holder.incarnation, holder.address)
            self._outbox.put(endpoint, DatagramType.MEMBERSHIP, Members((entry,)))

    def _expire(self, now: int) -> None:
        """Removes the expired incarnations. `_pending` is ordered by the time of expiry."""
        while self._pending:
            key, oldest = next(iter(self._pending.items()))
            if now < oldest.expires_at:
                return
            del self._pending[key]

    def _update_pending(
        self, key: tuple[int, str], header: Header, messages: list[Message], now: int
    ) -> PendingJoin | None:
        """Updates and returns the sender's `PendingJoin`. Returns None to ignore the datagram."""
        pending = self._pending.get(key)
        incarnation = Incarnation(header.sender, header.incarnation, header.salt)
        if pending is None or pending.incarnation != incarnation:
            if pending is not None and pending.incarnation.number > header.incarnation:
                self._counters.add("old_incarnation")
                return None
            if pending is None and len(self._pending) >= MEMBERS_MAX:
                self._counters.add("members_refused")
                return None
            self._pending.pop(key, None)
            pending = self._pending[key] = PendingJoin(incarnation, now, now + EXPIRE_AFTER_NS)
        for message in messages:
            if isinstance(message, Heartbeat):
                pending.beat = message
            elif isinstance(message, Welcome):
                pending.proven = pending.proven or self._hellos.is_reply(message)
            elif isinstance(message, Hello) and message.pull:
                pending.snapshot_request = message.request
        if pending.proven:
            pending.expires_at = now + EXPIRE_AFTER_NS
            self._pending[key] = self._pending.pop(key)
        return pending


class ForgottenIncarnations:
    """Challenges an incarnation that the replay guard may have seen and forgotten.

    After many starts of a host, the guard refuses all incarnations below some number. A host whose
    clock was set back starts with such a number. Only a reply to a HELLO that was sent after the
    refusal distinguishes that host from a replay. The proof of `Challenger` is too weak for this,
    because it accepts a reply to any recent HELLO, which a forgotten incarnation may have sent.
    """

    def __init__(self, context: Context, members: MemberTable, hellos: HelloSender) -> None:
        self._own = context.incarnation
        self._members = members
        self._hellos = hellos
        self._limit = OncePerInterval(context.timing.hello_interval_ms * NS_PER_MS, MEMBERS_MAX)
        # The request numbers of the unanswered challenges, oldest first.
        self._requests: dict[Incarnation, int] = {}

    def on_datagram(self, refused: ForgottenError, endpoint: Endpoint, now: int) -> None:
        """Handles a refused datagram. Its sections are never applied."""
        header = refused.header
        member = self._members.get(header.sender)
        if member is not None and member.agent_is_running and str(member.address) == endpoint[0]:
            return  # Replays must not use up the HELLOs that the running agent replies to.
        messages = refused.messages()
        if not comes_from(None, messages, endpoint):
            return
        incarnation = Incarnation(header.sender, header.incarnation, header.salt)
        request = self._request_for(incarnation)
        welcomes = (message for message in messages if isinstance(message, Welcome))
        expected = request, self._own.host, self._own.number
        if any((reply.request, reply.host, reply.incarnation) == expected for reply in welcomes):
            del self._requests[incarnation]
            refused.accept_later_datagrams()
        elif self._limit.allow(incarnation, now):
            self._hellos.challenge(endpoint, request, now)

    def _request_for(self, incarnation: Incarnation) -> int:
        if incarnation not in self._requests:
            if len(self._requests) == MEMBERS_MAX:
                del self._requests[next(iter(self._requests))]
            self._requests[incarnation] = self._hellos.next_request()
        return self._requests[incarnation]
