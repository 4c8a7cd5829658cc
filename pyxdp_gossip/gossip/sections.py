# SPDX-License-Identifier: BSD-2-Clause
"""Dispatches the sections of a member's datagram to the parts of the protocol."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from pyxdp_gossip.gossip.parts import CoreParts
from pyxdp_gossip.gossip.state.context import MemberDatagram
from pyxdp_gossip.gossip.state.counters import CounterSet
from pyxdp_gossip.gossip.wire import messages as wire

_Message = TypeVar("_Message", bound=wire.Message)
_Handler = Callable[[MemberDatagram, _Message], None]


def _on(kind: type[_Message], handler: _Handler[_Message]) -> dict[type, _Handler[Any]]:
    """Returns one entry of the table. The call lets mypy check the handler against its section."""
    return {kind: handler}


class SectionDispatcher:
    """Maps each type of section to its handler.

    The DUPLICATE section is not listed, because these handlers see only members' datagrams, and a
    DUPLICATE is accepted from any host. `DuplicateIdDetector` and `RollbackDetector` handle it.
    """

    def __init__(self, parts: CoreParts, counters: CounterSet) -> None:
        self._parts = parts
        self._handlers = {
            **_on(wire.Heartbeat, self._on_heartbeat),
            **_on(wire.Hello, parts.hello_responder.on_hello),
            **_on(wire.Welcome, parts.join.on_welcome),
            **_on(wire.Members, self._on_members),
            **_on(wire.Forget, lambda _, message: parts.members.forget(message.host)),
            **_on(wire.Leaving, parts.failure_detector.on_leave),
            **_on(wire.Accusation, parts.failure_detector.on_accusation),
            **_on(wire.IndirectProbe, self._on_indirect_probe),
            **_on(wire.MulticastMissing, parts.fallback.on_multicast_missing),
            **_on(wire.PathLoss, parts.paths.on_path_loss),
            **_on(wire.Services, parts.services.on_services),
            **_on(wire.Offers, parts.services.offers.on_offers),
            **_on(wire.IdleOffers, parts.services.offers.on_idle_offers),
            **_on(wire.ServingReport, parts.services.serving.on_report),
            **_on(wire.Batch, parts.peer_logs.on_batch),
            **_on(wire.SnapshotPart, parts.peer_logs.on_snapshot_part),
            **_on(wire.Records, parts.peer_logs.on_records),
            **_on(wire.SnapshotEnd, parts.snapshot_client.on_snapshot_end),
            **_on(wire.Nack, parts.retransmitter.on_nack),
            **_on(wire.DigestRequest, parts.digests.on_digest_request),
            **_on(wire.DigestBuckets, parts.comparer.on_digest_buckets),
            **_on(wire.PullBuckets, parts.snapshot_server.on_pull_buckets),
            **_on(wire.HostReport, parts.reports.on_report),
            **_on(wire.HistoryQuery, parts.histories.on_query),
            **_on(wire.History, parts.histories.on_reply),
            **_on(wire.Unknown, lambda *_: counters.add("unknown_section")),
        }

    def dispatch(self, delivery: MemberDatagram, messages: list[wire.Message]) -> None:
        """Handles all sections of one datagram, in order."""
        for message in messages:
            handle = self._handlers.get(type(message))
            if handle is not None:
                handle(delivery, message)
        self._parts.peer_logs.finish(delivery)

    def _on_heartbeat(self, delivery: MemberDatagram, beat: wire.Heartbeat) -> None:
        self._parts.failure_detector.on_heartbeat(delivery, beat)
        self._parts.peer_logs.on_heartbeat(delivery, beat)
        self._parts.comparer.on_heartbeat(delivery, beat)

    def _on_indirect_probe(self, delivery: MemberDatagram, message: wire.IndirectProbe) -> None:
        self._parts.detours.on_indirect_probe(delivery, message)
        self._parts.paths.on_indirect_probe(delivery, message)

    def _on_members(self, delivery: MemberDatagram, members: wire.Members) -> None:
        self._parts.failure_detector.on_members(delivery, members)
        self._parts.duplicate_id.on_members(members)
