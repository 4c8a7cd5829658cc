# SPDX-License-Identifier: BSD-2-Clause
"""Holds the state of one client whose owner is being checked, and tracks its sequence numbers."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Self

from pyxdp_gossip.event_records import EventRecord
from pyxdp_gossip.units import NS_PER_MS

# The delay before an inconclusive query is retried. It doubles with each retry.
RETRY_FIRST_NS = 250 * NS_PER_MS
# The minimum distance in sequence space at which two packets count as belonging to different
# connections. Within one connection, the numbers do not advance that far while the client receives
# nothing.
SAME_CONNECTION_BYTES = 1 << 24

ALREADY_WAITED_NS = 400 * NS_PER_MS
"""The minimum time that a client has already waited when it retransmits for the second time. The
grace period of a retransmitting client is backdated by this time."""


class CheckState(Enum):
    """The kind of failure that a check suspects, which determines the hosts to query."""

    NO_OWNER = auto()
    """No table has the session, so all hosts are queried for it."""
    RETRANSMITTING = auto()
    """The client retransmits, so a query checks whether its owner has received the segment."""


@dataclass(slots=True)
class OwnerCheck:
    """The state of one client whose owner is being checked.

    Attributes:
        packet: the client's latest packet. For a retransmitting client, it is the oldest
            retransmitted segment. The queries are about this packet, and a reset uses its sequence
            numbers.
        since: the time from which the client counts as waiting for a reply, in ns.
        due: when the next query is to be sent, or 0 if that query has already been sent.
        retry_ns: the delay before the query is retried, if its next result is inconclusive.
        is_served: whether the client makes progress although no table has its session. In that
            case, floods are reaching an owner that is slow, or that is wrongly considered dead.
        arrives_locally: whether the client's packets arrive at this host. If not, they arrive at a
            host without an agent.
        has_data: whether the miss that started the check carried data.
    """

    packet: EventRecord
    since: int
    progress: SequenceProgress
    state: CheckState = CheckState.NO_OWNER
    due: int = 0
    retry_ns: int = RETRY_FIRST_NS
    is_served: bool = False
    arrives_locally: bool = True
    has_data: bool = False

    @classmethod
    def for_miss(cls, packet: EventRecord, since: int, *, has_data: bool) -> Self:
        """Starts a check for the first miss of a session."""
        return cls(packet, since, SequenceProgress.of(packet), has_data=has_data)

    @classmethod
    def for_retransmit(cls, packet: EventRecord, now: int, *, arrives_locally: bool) -> Self:
        """Starts a check for the second or a later retransmission of a segment."""
        return cls(
            packet,
            now - ALREADY_WAITED_NS,
            SequenceProgress.of(packet),
            CheckState.RETRANSMITTING,
            arrives_locally=arrives_locally,
        )

    def on_miss(self, packet: EventRecord, now: int) -> None:
        """Updates the check with another packet of a session that no table has."""
        if not _is_same_connection(packet, self.packet):  # The client has reused its port.
            self.since, self.progress, self.is_served = now, SequenceProgress.of(packet), False
        elif self.progress.advances(packet):
            self.since, self.is_served = now, True
        self.packet = packet

    def on_retransmit(self, packet: EventRecord, now: int) -> None:
        """Updates the check with another retransmission.

        A higher sequence number may belong to a new request from the client, so the grace period
        starts again.
        """
        highest = self.progress.seq, self.progress.ack
        self.progress.advances(packet)
        if highest != (self.progress.seq, self.progress.ack):
            self.since, self.retry_ns = now - ALREADY_WAITED_NS, RETRY_FIRST_NS
        self.packet = packet


def _is_same_connection(later: EventRecord, earlier: EventRecord) -> bool:
    """Returns whether two packets belong to the same connection.

    Different connections have random sequence numbers, which are unlikely to be close.
    """
    return (
        _distance(later.seq, earlier.seq) < SAME_CONNECTION_BYTES
        and _distance(later.ack, earlier.ack) < SAME_CONNECTION_BYTES
    )


def _distance(seq: int, other: int) -> int:
    ahead = (seq - other) % SEQUENCE_SPACE
    return min(ahead, SEQUENCE_SPACE - ahead)


SEQUENCE_SPACE = 1 << 32


@dataclass(slots=True)
class SequenceProgress:
    """The highest sequence number and acknowledgement number received from a client.

    The numbers advance, perhaps slowly, as long as the client is served. The sequence number of an
    unserved client can advance too, but only once: the client retransmits its oldest segment, and
    its ACKs then carry the higher number that follows its newest segment. After that single step,
    neither number advances.

    Attributes:
        oldest: the sequence number of the oldest segment that may be unacknowledged.
        has_advanced: whether the sequence number has advanced at least once. The first advance does
            not count as progress, because an unserved client can cause it too.
    """

    seq: int
    ack: int
    oldest: int
    has_advanced: bool = False

    @classmethod
    def of(cls, record: EventRecord) -> Self:
        """Returns the initial state for a client's first packet."""
        return cls(record.seq, record.ack, record.seq)

    def advances(self, record: EventRecord) -> bool:
        """Records another packet's numbers, and returns whether they show the client is served."""
        has_received = seq_after(record.ack, self.ack)
        has_sent = seq_after(record.seq, self.seq)
        is_served = has_received or (has_sent and self.has_advanced)
        if has_received:
            self.ack = record.ack
        if has_sent:
            self.seq, self.has_advanced = record.seq, True
        if is_served or seq_after(self.oldest, record.seq):
            self.oldest = record.seq
        return is_served


def seq_after(seq: int, other: int) -> bool:
    """Returns whether sequence number `seq` is after `other`, allowing for wraparound."""
    return 0 < (seq - other) % SEQUENCE_SPACE < SEQUENCE_SPACE // 2
