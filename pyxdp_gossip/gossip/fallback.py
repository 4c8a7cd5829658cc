# SPDX-License-Identifier: BSD-2-Clause
"""Falls back to unicast between the hosts that multicast does not connect.

Only a receiver can notice that multicast is missing, so each host watches each member:

1. When a member's multicast heartbeat is overdue, this host *greets* the member by unicast, before
   the failure detector would suspect it. A running agent replies with a unicast heartbeat.
2. If unicast arrives from the member, and its next multicast heartbeat is missing too, the network
   is at fault. This host then requests a unicast copy of all that the member sends to the groups.
3. The request is a lease. This host renews it until the member's multicast arrives again.

The first step keeps a failed agent from causing any copies. If it is frozen, it later finds only
greetings in its socket, and its multicast resumes together with its replies.

A copy has the same bytes as the multicast datagram, so the replay window drops whichever is second.

Greetings also find hosts. Dead members are greeted until they are forgotten, and a host that has
rebooted then challenges the sender like any unknown host. Members that have left are not greeted.
The configured seed hosts are greeted with a HELLO unless they are greeted as members.

A greeted host may belong to another POP, so `Envelope` names the sender's group in each greeting.
"""

from __future__ import annotations

from dataclasses import dataclass

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.gossip.events import FallbackChanged, MemberState, SeedsChanged
from pyxdp_gossip.gossip.membership.heartbeats import Heartbeats
from pyxdp_gossip.gossip.membership.hello import HelloSender
from pyxdp_gossip.gossip.membership.join import Join
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX, MemberTable
from pyxdp_gossip.gossip.state.outbox import Endpoint
from pyxdp_gossip.gossip.state.rate_limit import OncePerInterval
from pyxdp_gossip.gossip.wire.codec import encode_message
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import MulticastMissing
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

# A lease outlasts a lost renewal. Multicast that returns only briefly does not end it either.
LEASE_NS = 6 * NS_PER_S
RENEWAL_NS = 2 * NS_PER_S
# The rate of greetings that an absent host gets from the whole POP, once they have backed off.
GREETINGS_PER_S = 20
# The encoded section of a greeting, by whether it requests copies.
_GREETINGS = [encode_message(MulticastMissing(wants, wants_reply=True)) for wants in (False, True)]


@dataclass(slots=True)
class _Gap:
    """The state of a member whose multicast is missing. Times are in ns."""

    since: int  # When this host noticed the gap.
    greet_at: int
    was_active: bool = True  # Whether the member was active when it was last greeted.
    request_at: int | None = None  # It is None until unicast shows that the member is running.
    wants_copies: bool = False


class Greeter:
    """Schedules the greetings to hosts from which nothing arrives, and greets the seed hosts."""

    def __init__(
        self, context: Context, members: MemberTable, hellos: HelloSender, now: int
    ) -> None:
        self._context = context
        self._members = members
        self._hellos = hellos
        self._heartbeat_ns = context.timing.heartbeat_ms * NS_PER_MS
        self._seeds: list[Address] = []
        self._seeds_since = now
        self._seeds_at: int | None = None

    def set_seeds(self, event: SeedsChanged, now: int) -> None:
        """Replaces the seed hosts. The first HELLO waits, because multicast may find them."""
        self._seeds = [seed for seed in event.addresses if seed != self._context.local.address]
        self._seeds_since = now
        self._seeds_at = now + self._heartbeat_ns // 2 if self._seeds else None

    def next_greeting(self, silent_since: int, now: int) -> int:
        """Returns when to repeat a greeting, with exponential backoff.

        The longest interval grows with the POP, and each host has its own random phase in it. So
        a host that starts is greeted by some host before it considers itself alone.
        """
        hosts = max(len(self._members), len(self._seeds))
        longest = max(
            self._context.timing.alone_ms * NS_PER_MS // 2, hosts * NS_PER_S // GREETINGS_PER_S
        )
        if (silence := max(now - silent_since, self._heartbeat_ns)) < longest:
            return now + silence
        return now + longest - (now + self._context.incarnation.salt) % longest

    def greet_seeds(self, now: int) -> None:
        """Requests the member list from each unknown seed host, if that is due."""
        if self._seeds_at is None or now < self._seeds_at:
            return
        self._seeds_at = self.next_greeting(self._seeds_since, now)
        unknown = [str(seed) for seed in self._seeds if not self._is_member(seed)]
        unknown = [seed for seed in unknown if not self._context.multicast.is_recent(seed, now)]
        if unknown:
            request = self._hellos.next_request()
            for seed in unknown:
                self._hellos.greet((seed, self._context.port), request, now)

    def _is_member(self, seed: Address) -> bool:
        return any(each.state is not MemberState.LEFT for each in self._members.at_address(seed))


class UnicastFallback:
    """Requests copies from the members whose multicast is missing, and grants their requests."""

    def __init__(
        self,
        context: Context,
        members: MemberTable,
        heartbeats: Heartbeats,
        greeter: Greeter,
        join: Join,
    ) -> None:
        self._context = context
        self._members = members
        self._heartbeats = heartbeats
        self._greeter = greeter
        self._join = join
        self._heartbeat_ns = context.timing.heartbeat_ms * NS_PER_MS
        self._reply_limit = OncePerInterval(self._heartbeat_ns // 2, MEMBERS_MAX)
        self._gaps: dict[int, _Gap] = {}
        self._leases: dict[int, int] = {}  # Maps each host that gets copies to its lease's end.
        self._reported = FallbackChanged(frozenset(), frozenset())
        self._resumed_at = 0
        self._beat = b""  # The encoded heartbeat that the greetings of one check share.
        # The members are checked in the first iteration after `_check_at`. The agent wakes up for
        # that only at `_wake_at`, which the heartbeats of healthy members keep postponing.
        self._check_at = 0
        self._wake_at: int | None = None

    def on_multicast_missing(self, delivery: MemberDatagram, missing: MulticastMissing) -> None:
        """Replies to a member's greeting, and starts or renews its lease if it wants copies."""
        host, now = delivery.member.host, delivery.now
        if not self._context.has_group:  # The member has a group, which this host has not joined.
            self._send_request(delivery.member)
        elif missing.wants_copies:
            if host not in self._leases:
                self._check_at = self._wake_at = now
            self._leases[host] = now + LEASE_NS
        if missing.wants_reply and self._reply_limit.allow(host, now):
            beat = self._heartbeats.flush(now)
            self._context.outbox.put(delivery.endpoint, DatagramType.LOG, beat)

    def resume_after_stall(self, now: int) -> None:
        """Restarts the timeouts, because heartbeats and renewals may still wait in the sockets."""
        self._resumed_at = now
        self._leases = dict.fromkeys(self._leases, now + LEASE_NS)

    def next_timer(self) -> int | None:
        """Returns when the members must be checked at the latest, in ns."""
        return self._wake_at

    def handle_timer(self, now: int) -> None:
        """Sends the greetings and requests that are due, and reports any change of the copies."""
        if now < self._check_at or not self._context.has_group:
            return
        self._check_at = now + self._heartbeat_ns // 2
        self._greeter.greet_seeds(now)
        self._check_members(now)
        self._expire_leases(now)
        senders = (host for host, gap in self._gaps.items() if gap.wants_copies)
        state = FallbackChanged(frozenset(self._leases), frozenset(senders))
        if state != self._reported:
            self._reported = state
            self._context.emit(state)

    def _timeout(self) -> int:
        """Returns the silence after which a member is greeted. A late agent waits longer."""
        timeout = self._context.multicast.timeout_ns
        longest = max(timeout, self._context.timing.silence_ms * NS_PER_MS // 2)
        return min(self._heartbeats.health.stretch(timeout), longest)

    def _check_members(self, now: int) -> None:
        timeout, received_at = self._timeout(), self._context.multicast.received_at
        before, self._gaps, self._beat = self._gaps, {}, b""
        oldest = now
        for member in self._members:
            if member.state is MemberState.LEFT:
                continue
            gap = before.get(member.host)
            last = received_at.get((member.endpoint or self._endpoint(member))[0], -1)
            if gap is None or last >= gap.since:
                last = max(last, self._missing_since(member))
                if now - last < timeout:
                    oldest = min(oldest, last)
                    continue
                gap = _Gap(since=now, greet_at=now)
            self._gaps[member.host] = gap
            self._check_gap(member, gap, timeout, now)
        self._wake_at = max(self._check_at, oldest + timeout + self._heartbeat_ns // 2)

    def _missing_since(self, member: Member) -> int:
        """Returns the earliest time from which a member's multicast can count as missing.

        A host that is known only from a list gets a shorter timeout. It must learn of this host
        before it is probed, because its XDP program ignores the probes of unknown hosts.
        """
        if member.salt is None:
            return member.added_at - self._heartbeat_ns
        return max(member.added_at, self._resumed_at)

    def _check_gap(self, member: Member, gap: _Gap, timeout: int, now: int) -> None:
        if not member.agent_is_running:
            gap.request_at = None
            gap.wants_copies &= member.state.active
        elif gap.request_at is None and member.last_received_at > gap.since:
            # The member is running, so its next multicast heartbeat gets time to arrive.
            wait = 0 if gap.wants_copies else timeout - self._heartbeat_ns * 3 // 4
            gap.request_at, gap.greet_at = member.last_received_at + wait, now
        if gap.request_at is not None and now >= gap.request_at:
            self._request_copies(member, gap, now)
        is_due = now >= gap.greet_at or (member.state.active and not gap.was_active)
        if is_due and (not member.agent_is_running or now - member.last_received_at >= timeout):
            self._greet(member, gap, now)

    def _greet(self, member: Member, gap: _Gap, now: int) -> None:
        gap.greet_at = self._greeter.next_greeting(member.last_received_at, now)
        gap.was_active = member.state.active
        self._beat = self._beat or encode_message(self._heartbeats.flush(now))
        greeting = self._beat + _GREETINGS[gap.wants_copies]
        self._context.outbox.put_payload(self._endpoint(member), DatagramType.GREETING, greeting)

    def _request_copies(self, member: Member, gap: _Gap, now: int) -> None:
        if not gap.wants_copies:
            self._join.request_member_lists(now)
        gap.wants_copies, gap.request_at = True, now + RENEWAL_NS
        self._send_request(member)

    def _send_request(self, member: Member) -> None:
        request = MulticastMissing(wants_copies=True)
        self._context.outbox.put(self._endpoint(member), DatagramType.LOG, request)

    def _endpoint(self, member: Member) -> Endpoint:
        return member.endpoint or (str(member.address), self._context.port)

    def _expire_leases(self, now: int) -> None:
        """Ends the expired leases. A host whose agent is down cannot renew, but needs floods."""
        for host, ends_at in list(self._leases.items()):
            member = self._members.get(host)
            if member is not None and member.state.active and not member.agent_is_running:
                self._leases[host] = now + LEASE_NS
            elif member is None or not member.state.active or now >= ends_at:
                del self._leases[host]
