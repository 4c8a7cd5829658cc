# SPDX-License-Identifier: BSD-2-Clause
"""Dispatches the sections of a member's datagram to the parts of the protocol."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pyxdp_gossip.gossip.parts import Parts
from pyxdp_gossip.gossip.state.context import MemberDatagram
from pyxdp_gossip.gossip.state.counters import CounterSet
from pyxdp_gossip.gossip.wire.messages import (
    Accusation,
    Batch,
    DigestBuckets,
    DigestRequest,
    Forget,
    Heartbeat,
    Hello,
    History,
    HistoryQuery,
    HostReport,
    IdleOffers,
    Leaving,
    Members,
    Message,
    Nack,
    Offers,
    PathLoss,
    PullBuckets,
    Records,
    Services,
    SnapshotEnd,
    SnapshotPart,
    Unknown,
    Welcome,
)


class SectionDispatcher:
    """Maps each type of section to its handler.

    The DUPLICATE section is not listed, because these handlers see only members' datagrams, and a
    DUPLICATE is accepted from any host. `DuplicateIdDetector` and `RollbackDetector` handle it.
    """

    def __init__(self, parts: Parts, counters: CounterSet) -> None:
        self._parts = parts
        self._handlers: dict[type[Message], Callable[[MemberDatagram, Any], None]] = {
            Heartbeat: self._on_heartbeat,
            Hello: parts.hello_responder.on_hello,
            Welcome: parts.join.on_welcome,
            Members: self._on_members,
            Forget: lambda _, message: parts.members.forget(message.host),
            Leaving: parts.failure_detector.on_leave,
            Accusation: parts.failure_detector.on_accusation,
            PathLoss: parts.paths.on_path_loss,
            Services: parts.services.on_services,
            Offers: parts.services.offers.on_offers,
            IdleOffers: parts.services.offers.on_idle_offers,
            Batch: parts.peer_logs.on_batch,
            SnapshotPart: parts.peer_logs.on_snapshot_part,
            Records: parts.peer_logs.on_records,
            SnapshotEnd: parts.snapshot_client.on_snapshot_end,
            Nack: parts.retransmitter.on_nack,
            DigestRequest: parts.digests.on_digest_request,
            DigestBuckets: parts.comparer.on_digest_buckets,
            PullBuckets: parts.snapshot_server.on_pull_buckets,
            HostReport: parts.reports.on_report,
            HistoryQuery: parts.histories.on_query,
            History: parts.histories.on_reply,
            Unknown: lambda *_: counters.add("unknown_section"),
        }

    def dispatch(self, delivery: MemberDatagram, messages: list[Message]) -> None:
        """Handles all sections of one datagram, in order."""
        for message in messages:
            handle = self._handlers.get(type(message))
            if handle is not None:
                handle(delivery, message)
        self._parts.peer_logs.finish(delivery)

    def _on_heartbeat(self, delivery: MemberDatagram, beat: Heartbeat) -> None:
        self._parts.failure_detector.on_heartbeat(delivery, beat)
        self._parts.peer_logs.on_heartbeat(delivery, beat)
        self._parts.comparer.on_heartbeat(delivery, beat)

    def _on_members(self, delivery: MemberDatagram, members: Members) -> None:
        self._parts.failure_detector.on_members(delivery, members)
        self._parts.duplicate_id.on_members(members)
