# SPDX-License-Identifier: BSD-2-Clause
"""Reports the state of this host's services, and tracks that of the members' services."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.outbox import Destination
from pyxdp_gossip.gossip.state.service_map import ServiceMap
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import ServingReport
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

INTERVAL_MAX_NS: Final = 30 * NS_PER_S


class ServingExchange:
    """Sends this host's report when it changes, and repeats it with exponential backoff.

    A report with a `request` makes each member reply with its own. `agent/announce/policy.py`
    explains why a drain needs these replies.
    """

    def __init__(self, context: Context, service_map: ServiceMap) -> None:
        self._outbox = context.outbox
        self._clock = context.clock
        self._service_map = service_map
        self._interval_ns = self._interval_min_ns = context.timing.heartbeat_ms * NS_PER_MS
        self._next_at: int | None = None
        self._own: ServingReport | None = None

    def change(self, report: ServingReport, now: int) -> None:
        """Replaces this host's report. Its generation and serial are set here."""
        serial = self._own.serial if self._own else 0
        report = replace(report, generation=self._service_map.generation, serial=serial)
        if report != self._own:
            self._own = replace(report, serial=serial + 1)
            self._interval_ns = self._interval_min_ns
            self._schedule(now)
            self.announce(None)

    def on_services_changed(self, removed: list[int], now: int) -> None:
        """Repeats the report for the new service list, without the `removed` slots."""
        if self._own:
            gone = set(removed)
            states = (0 if slot in gone else state for slot, state in enumerate(self._own.states))
            self.change(replace(self._own, states=bytes(states)), now)

    def announce(self, destination: Destination, reply_to: int = 0) -> None:
        """Sends this host's report to one host, or to the group if `destination` is None."""
        if self._own:
            report = replace(self._own, reply_to=reply_to)
            self._outbox.put(destination, DatagramType.MEMBERSHIP, report)

    def next_timer(self) -> int | None:
        """Returns when the report is next repeated, in ns."""
        return self._next_at

    def handle_timer(self, now: int) -> None:
        """Repeats the report, in case a datagram was lost."""
        if self._own and self._next_at is not None and now >= self._next_at:
            self._schedule(now)
            # As a LOG, it shares the heartbeat's datagram, and wakes no agent.
            self._outbox.put(None, DatagramType.LOG, self._own)

    def _schedule(self, now: int) -> None:
        self._next_at = self._clock.beat_in(self._interval_ns, now)
        if not (self._own and self._own.request):
            self._interval_ns = min(2 * self._interval_ns, INTERVAL_MAX_NS)

    def on_report(self, delivery: MemberDatagram, report: ServingReport) -> None:
        """Stores a member's report unless a later one has overtaken it, and replies on request."""
        member, last = delivery.member, delivery.member.serving
        if report.request and not report.reply_to:
            self.announce(delivery.endpoint, reply_to=report.request)
        if last:  # A report that follows a reply is as recent as that reply.
            latest = report if report.serial > last.serial else last
            report = replace(latest, reply_to=report.reply_to or last.reply_to)
        if report != last:
            member.serving = report
            self.translate(member)

    def translate(self, member: Member) -> None:
        """Maps a member's report to local slots, once its list of services has arrived."""
        report = member.serving
        if report is None or report.generation != member.generation:
            return
        states = member.services.by_slot(report.states).ljust(self._service_map.slot_count, b"\0")
        member.served_slots = replace(report, states=states)
