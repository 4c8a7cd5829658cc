# SPDX-License-Identifier: BSD-2-Clause
"""Replies to HELLOs with this host's state, member list, services and snapshot."""

from __future__ import annotations

from itertools import islice
from typing import Final

from pyxdp_gossip.gossip.membership.heartbeats import Heartbeats
from pyxdp_gossip.gossip.membership.reports import ReportExchange
from pyxdp_gossip.gossip.replication.service_exchange import ServiceExchange
from pyxdp_gossip.gossip.replication.snapshot_server import SnapshotServer
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member_table import MEMBERS_MAX, MemberTable
from pyxdp_gossip.gossip.state.outbox import Endpoint
from pyxdp_gossip.gossip.state.rate_limit import KeyedTokenBucket
from pyxdp_gossip.gossip.wire.codec import UNSETTLED_MAX_MS
from pyxdp_gossip.gossip.wire.header import DatagramType, Header
from pyxdp_gossip.gossip.wire.messages import Hello, MemberEntry, Members, Welcome
from pyxdp_gossip.units import NS_PER_MS

HOST_ID_MASK: Final = 0xFFFF
# The number of members that reply to a HELLO with their member list. If all members did, a POP of n
# hosts that start together would send n * n lists of n entries each.
LIST_SENDERS: Final = 4


class HelloResponder:
    """Replies to each HELLO with a WELCOME, and starts the snapshots that members request."""

    def __init__(
        self,
        context: Context,
        members: MemberTable,
        heartbeats: Heartbeats,
        services: ServiceExchange,
        snapshot_server: SnapshotServer,
        reports: ReportExchange,
    ) -> None:
        self._outbox = context.outbox
        self._counters = context.counters
        self._host = context.local.host
        self._has_group = context.has_group
        self._multicast = context.multicast
        self._members = members
        self._heartbeats = heartbeats
        self._services = services
        self._snapshot_server = snapshot_server
        self._reports = reports
        rate = context.timing.hellos_per_s
        self._rate_limit = KeyedTokenBucket(rate, rate, MEMBERS_MAX)

    def on_hello(self, delivery: MemberDatagram, hello: Hello) -> None:
        """Replies to a member's HELLO."""
        endpoint, now = delivery.endpoint, delivery.now
        if self.welcome(hello, delivery.header, endpoint, now) and hello.pull:
            self._snapshot_server.start(delivery.member.host, endpoint, hello.request, now)

    def welcome(self, hello: Hello, header: Header, endpoint: Endpoint, now: int) -> bool:
        """Sends a WELCOME. The receiver need not be a member, because the reply has no secrets.

        Returns:
            False if the sender has exceeded its rate limit, and gets no reply.
        """
        # The limit is per incarnation, so that replays of an old incarnation cannot use up the
        # tokens of the current one.
        if not self._rate_limit.consume((header.sender, header.incarnation, header.salt), now):
            self._counters.add("hellos_refused")
            return False
        # Without multicast, a HELLO reaches only a few hosts, which may not include any of the
        # selected list senders. Each receiver therefore replies with its member list.
        is_multicast = self._has_group and self._multicast.is_recent(endpoint[0], now)
        is_one_of_few = not is_multicast and not hello.pull
        sends_list = hello.members and (
            is_one_of_few or self._is_list_sender(header.sender, hello.request)
        )
        others = self._others(header.sender) if sends_list else []
        welcome = Welcome(hello.request, header.sender, header.incarnation, self._unsettled_ms(now))
        step = self._outbox.capacity.members
        for start in range(0, max(len(others), 1), step):
            part = tuple(others[start : start + step])
            known = (Members(part),) if part else ()
            beat = self._heartbeats.flush(now)
            self._outbox.put(endpoint, DatagramType.MEMBERSHIP, beat, welcome, *known)
        for report in self._reports.own(now):  # The report shares the last datagram if it fits.
            self._outbox.put(endpoint, DatagramType.MEMBERSHIP, beat, report)
        # Only a snapshot needs a long list, so the snapshot's stream sends it. A host that is
        # behind repeats its HELLOs, and would fall further behind if each reply had it.
        if not self._services.is_long:
            self._services.announce(endpoint)
        self._services.offers.announce(endpoint)
        self._services.serving.announce(endpoint)
        return True

    def _unsettled_ms(self, now: int) -> int:
        left_ms = max(0, self._members.settled_at - now) // NS_PER_MS + 1
        return left_ms if left_ms <= UNSETTLED_MAX_MS else 0

    def _is_list_sender(self, requester: int, request: int) -> bool:
        """Returns whether this host is one of the few that reply with their member list.

        The `LIST_SENDERS` hosts whose ids come next after the request number (modulo 2**16) reply,
        so the selected hosts change with the request number.
        """
        own = (self._host - request) & HOST_ID_MASK
        before = (
            other
            for other in self._members
            if (other.host - request) & HOST_ID_MASK < own
            and other.agent_is_running
            and other.host != requester
        )
        return sum(1 for _ in islice(before, LIST_SENDERS)) < LIST_SENDERS

    def _others(self, requester: int) -> list[MemberEntry]:
        return [
            MemberEntry(other.host, other.tunnel_port, other.incarnation, other.address)
            for other in self._members
            if other.state.active and other.host != requester
        ]
