# SPDX-License-Identifier: BSD-2-Clause
"""Computes the gossip traffic that each host of a POP receives, and the size of its table.

There are no formulas for times, because the simulator can check only counts. A name that ends in
`_per_s` is a rate. The size of a datagram is its UDP payload; on the link it takes `FRAME_BYTES`
more. In each iteration of its loop, a host announces the sessions that opened or closed since the
previous iteration. These records share a datagram with a heartbeat.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Final

from pyxdp_gossip._native import ENTRIES_PER_BUCKET, buckets_for
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import RECORD_BYTES
from pyxdp_gossip.gossip.wire.codec import CAPACITY_MAX, SECTION, TAG_BYTES, encode_message
from pyxdp_gossip.gossip.wire.header import HEADER
from pyxdp_gossip.gossip.wire.messages import Batch, Heartbeat, HostState, Services
from pyxdp_gossip.session import Service

ENVELOPE_BYTES: Final = HEADER.size + TAG_BYTES
FRAME_BYTES: Final = 14 + 20 + 8  # The bytes of a datagram's Ethernet, IPv4 and UDP headers.
_ANY: Final = IPv4Address("192.0.2.1")
BATCH_BYTES: Final = len(encode_message(Batch(1, 1)))
BEAT_BYTES: Final = len(encode_message(Heartbeat(HostState.ACTIVE, 6080, 1, _ANY, 0, 0)))
SERVICES_BYTES: Final = len(encode_message(Services(1, ((0, Service(_ANY, 443, "tcp")),))))
RECORD: Final = RECORD_BYTES[4]
# The number of sections in a busy host's batch: one for opened and one for closed sessions.
KINDS: Final = 2
FULL: Final = (CAPACITY_MAX.batch - SECTION.size) // RECORD  # The records in a full datagram.
PENDING_MAX: Final = 256  # The most records that can wait to be sent (XG_BATCH_MAX).
ENTRY_BYTES: Final = 16  # The size of one IPv4 table entry: its key and its 64-bit metadata.
# The size of the data per entry that only the writer needs (struct xg_session_cold).
COLD_BYTES: Final = 16
MS_PER_S: Final = 1000.0


@dataclass(frozen=True, slots=True)
class PopSize:
    """The size of a POP. Each host's table holds all sessions of the POP.

    Attributes:
        opens_per_s: The rate of new sessions in the whole POP. Sessions close at the same rate.
            A session that opens and closes within one iteration of the agent's loop is never
            announced, and is not counted here.
    """

    hosts: int
    sessions: int
    opens_per_s: float

    @property
    def others(self) -> int:
        """The number of peers of each host."""
        return self.hosts - 1

    @property
    def records_per_s(self) -> float:
        """The rate at which one host sends records: an OPEN and a CLOSE for each session."""
        return 2 * self.opens_per_s / self.hosts


@dataclass(frozen=True, slots=True)
class Flow:
    """A rate of datagrams, and the rate of their payload bytes."""

    datagrams_per_s: float = 0.0
    bytes_per_s: float = 0.0

    def times(self, factor: float) -> Flow:
        """Returns this flow multiplied by `factor`."""
        return Flow(self.datagrams_per_s * factor, self.bytes_per_s * factor)

    @property
    def link_bits_per_s(self) -> float:
        """The bit rate on the link, including the Ethernet, IPv4 and UDP headers."""
        return 8 * (self.bytes_per_s + FRAME_BYTES * self.datagrams_per_s)


def batches_per_iteration(records: float) -> float:
    """Returns the number of datagrams that carry the `records` records of one iteration.

    Every `PENDING_MAX` records are sent as two datagrams: a full one and the remainder.
    """
    if records >= PENDING_MAX:
        return 2 * records / PENDING_MAX
    return max(1, math.ceil(records / FULL))


def chance_of_any(events: float) -> float:
    """Returns the probability of at least one event, for a Poisson mean of `events`."""
    return -math.expm1(-events)


def service_lists_per_s(timing: Timing) -> float:
    """Returns the rate at which one host announces its services while they do not change.

    The announcement follows a heartbeat in the same datagram.
    """
    return MS_PER_S / timing.services_most_ms


def heartbeats_per_s(pop: PopSize, timing: Timing) -> float:
    """Returns one host's heartbeat rate.

    Besides its idle heartbeats, a host sends a heartbeat in each iteration that has a batch, and
    in the iteration after that.
    """
    idle, iterations = MS_PER_S / timing.heartbeat_ms, iterations_per_s(pop, timing)
    return idle + (iterations - idle) * chance_of_any(2 * pop.records_per_s / iterations)


def log_flow(pop: PopSize, timing: Timing) -> Flow:
    """Returns the flow of one host's heartbeats and batches.

    A datagram that carries both a heartbeat and a batch is counted once.
    """
    beats, iterations = heartbeats_per_s(pop, timing), iterations_per_s(pop, timing)
    records = pop.records_per_s / iterations
    datagrams = beats + iterations * (batches_per_iteration(records) - 1)
    heads = BATCH_BYTES * chance_of_any(records)
    heads += KINDS * SECTION.size * chance_of_any(records / KINDS)
    batch_bytes = iterations * batches_per_iteration(records) * heads + pop.records_per_s * RECORD
    return Flow(datagrams, datagrams * ENVELOPE_BYTES + beats * BEAT_BYTES + batch_bytes)


def received_flow(pop: PopSize, timing: Timing) -> Flow:
    """Returns the flow that arrives at one host's gossip socket."""
    log = log_flow(pop, timing)
    services = service_lists_per_s(timing) * SERVICES_BYTES
    return Flow(log.datagrams_per_s, log.bytes_per_s + services).times(pop.others)


def iterations_per_s(pop: PopSize, timing: Timing) -> float:
    """Returns the agent's iteration rate: one per heartbeat, or more while sessions change."""
    return MS_PER_S / (timing.turn_ms if pop.opens_per_s else timing.heartbeat_ms)


def table_bytes(sessions: int) -> int:
    """Returns the bytes of a table for `sessions`: the BPF map plus the writer's private data."""
    return buckets_for(sessions) * ENTRIES_PER_BUCKET * (ENTRY_BYTES + COLD_BYTES)
