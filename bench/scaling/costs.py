# SPDX-License-Identifier: BSD-2-Clause
"""Measures the unit costs for bench/scaling/formulas.py.

The module times the gossip core of a host that has a thousand peers, and reads from a loopback
socket. All times are CPU time of this process. The measurement takes about a minute.
"""

from __future__ import annotations

import selectors
import socket
import statistics
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from itertools import islice
from typing import Final

from bench.gossip.codec import OPEN4, RECORD_BYTES, RECORDS_PER_DATAGRAM, bodies_of, open_bodies
from bench.gossip.memory import own_parts
from bench.scaling.formulas import Costs
from pyxdp_gossip._native import (
    DatagramReader,
    OwnershipLog,
    OwnerStates,
    SessionTable,
    buckets_for,
)
from pyxdp_gossip.agent.runtime.dispatcher import DATAGRAMS_PER_ITERATION
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.gossip import GossipCore, LocalHost
from pyxdp_gossip.gossip.replication.service_map import ServiceMap
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.state.member import Incarnation
from pyxdp_gossip.gossip.wire.codec import CAPACITY_MAX, encode_message, encode_section
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import Batch, Heartbeat, HostState
from pyxdp_gossip.session import Service
from pyxdp_gossip.sim.core import SimulatedCore

KEYS: Final = (Key(1, bytes(range(32))),)
SERVICES: Final = {0: Service(IPv4Address("198.51.100.1"), 443, "tcp")}
OWN: Final = 1
FIRST_PEER: Final = 2
PORT: Final = 7946
NOW: Final = 10**12
PEAK: Final = 2  # A table is sized for this multiple of its usual number of sessions.
# The measured records use client addresses from the offset `FIRST_NEW_CLIENT << 16` on. The
# sessions that are already in the table use lower addresses.
FIRST_NEW_CLIENT: Final = 250
BURST: Final = 64
SMALL: Final = b"x" * 110  # A payload of the size of a heartbeat, for the socket measurement.
# The number of records in a small and in a large datagram. MANY is below a datagram's capacity, to
# leave space for the heartbeat.
FEW, MANY = 1, RECORDS_PER_DATAGRAM - 16
POLLED_FDS: Final = 5  # The number of file descriptors that an agent polls.


@dataclass(frozen=True, slots=True)
class Effort:
    """The receiver's number of members, its initial number of sessions, and the repeats."""

    members: int = 1000
    table: int = 10_000_000
    repeats: int = 7


FULL_EFFORT: Final = Effort()
QUICK: Final = Effort(members=50, table=10_000, repeats=2)


def address_of(host: int) -> IPv4Address:
    """Returns the underlay address of a host."""
    return IPv4Address("10.8.0.0") + host


def new_core(sessions: int, filler: int) -> tuple[SimulatedCore, OwnershipLog]:
    """Returns a gossip core that has finished joining, and the core's ownership log.

    The IPv4 table is sized for `sessions` sessions.

    Args:
        filler: A host that owns the initial sessions. It is active, but sends nothing.
    """
    owners = OwnerStates()
    for host in (OWN, filler):
        owners.activate(host)
    table4, table6 = SessionTable(4, buckets_for(sessions), owners), SessionTable(6, 2, owners)
    log = OwnershipLog(table4, table6, OWN)
    core = SimulatedCore(
        LocalHost(OWN, address_of(OWN), 6080, SERVICES),
        Envelope(OWN, 1, 1, keys=KEYS),
        log=log,
        owners=owners,
        tables={4: table4, 6: table6},
        timing=Timing(),
        wall_offset=0,
        now=NOW,
    )
    core.end_join()
    return core, log


class Receiver:
    """A gossip core under test, and one `Envelope` per peer to encrypt that peer's datagrams."""

    def __init__(self, effort: Effort) -> None:
        rounds = effort.repeats + 1
        hosts = range(FIRST_PEER, FIRST_PEER + effort.members)
        capacity = PEAK * (effort.table + effort.members * rounds * (RECORDS_PER_DATAGRAM + 1))
        self.core, log = new_core(capacity, hosts.stop)
        self.peers = {host: Envelope(host, 1, host, keys=KEYS) for host in hosts}
        _fill(log, hosts.stop, effort.table)
        self._sources = {host: (str(address_of(host)), PORT) for host in hosts}
        self._numbers = dict.fromkeys(hosts, 0)
        self._peer_log = _peers_logs(effort.members * rounds * (RECORDS_PER_DATAGRAM + 1), hosts)
        self._fresh = open_bodies(FIRST_NEW_CLIENT << 16)
        before = own_parts()[0]
        for host in hosts:
            start = Incarnation(host, 1, host)
            self.core.introduce(start, address_of(host), self._sources[host], NOW)
        self.time_receive(self.beats())
        self.member_bytes = (own_parts()[0] - before) / effort.members

    def beats(self) -> list[tuple[int, bytes]]:
        """Returns a heartbeat from each peer that reports no change since the peer's last batch."""
        made = []
        for host, envelope in self.peers.items():
            beat = _beat(host, self._numbers[host], *self._peer_log.digest(host))
            made.append((host, envelope.seal(DatagramType.LOG, encode_message(beat))))
        return made

    def logs(self, records: int) -> list[tuple[int, bytes]]:
        """Returns a datagram from each peer, with `records` new sessions and a heartbeat."""
        size = records * RECORD_BYTES
        whole = b"".join(islice(self._fresh, len(self.peers) * records // len_of_portion() + 1))
        made = []
        for index, (host, envelope) in enumerate(self.peers.items()):
            self._numbers[host] += 1
            batch = encode_message(Batch(self._numbers[host], NOW))
            body = whole[index * size : (index + 1) * size]
            self._peer_log.apply(
                host, OPEN4, body, bytes(2), clock=NOW, position=self._numbers[host], now_ms=1
            )
            beat = encode_message(_beat(host, self._numbers[host], *self._peer_log.digest(host)))
            payload = batch + encode_section(OPEN4, body) + beat
            made.append((host, envelope.seal(DatagramType.LOG, payload)))
        return made

    def time_receive(self, datagrams: Sequence[tuple[int, bytes]]) -> float:
        """Passes the datagrams to the core, in bursts of the size that an agent reads.

        Returns the microseconds per datagram, including decryption.
        """
        received = [(data, self._sources[host]) for host, data in datagrams]
        begin = time.thread_time_ns()
        for start in range(0, len(received), DATAGRAMS_PER_ITERATION):
            self.core.receive_datagrams(received[start : start + DATAGRAMS_PER_ITERATION], NOW)
        return us_each(begin, len(datagrams))

    def services(self) -> list[tuple[int, bytes]]:
        """Returns a datagram from each peer that announces its unchanged services again."""
        (parts,) = ServiceMap(SERVICES).parts(CAPACITY_MAX.services)
        payload = encode_message(parts)
        return [
            (host, envelope.seal(DatagramType.MEMBERSHIP, payload))
            for host, envelope in self.peers.items()
        ]


def _fill(log: OwnershipLog, owner: int, sessions: int) -> None:
    """Inserts `sessions` sessions that belong to `owner`."""
    step = 1_000_000
    for start in range(0, sessions, step):
        body = bodies_of(start // len_of_portion(), min(step, sessions - start))
        log.apply(owner, OPEN4, body, bytes(2), clock=1, position=1, now_ms=1)


def _beat(host: int, batches: int, digest: int = 0, sessions: int = 0) -> Heartbeat:
    return Heartbeat(HostState.ACTIVE, 6080, batches, address_of(host), digest, sessions)


def _peers_logs(sessions: int, hosts: range) -> OwnershipLog:
    """Returns a log that mirrors the peers' records, to compute the digests in their heartbeats."""
    owners = OwnerStates()
    log = OwnershipLog(
        SessionTable(4, buckets_for(sessions), owners), SessionTable(6, 2, owners), OWN
    )
    log.set_services(ServiceMap(SERVICES).ids())
    for host in hosts:
        owners.activate(host)
        log.begin_owner(host, host)
    return log


def len_of_portion() -> int:
    """Returns the number of sessions in each item that `open_bodies` yields."""
    return len(next(open_bodies(0))) // RECORD_BYTES


def us_each(begin_ns: int, count: int) -> float:
    """Returns the thread's CPU time since `begin_ns`, in microseconds, divided by `count`."""
    return (time.thread_time_ns() - begin_ns) / 1e3 / count


def fit_line(small: float, at_small: int, large: float, at_large: int) -> tuple[float, float]:
    """Returns the intercept and the slope of the line through two points, each at least 0."""
    each = max(0.0, (large - small) / (at_large - at_small))
    return max(0.0, small - each * at_small), each


# ---- measurements ----


def received(effort: Effort) -> Iterator[tuple[str, list[float]]]:
    """Yields the name and the samples of each unit cost in the core, including decryption."""
    receiver = Receiver(effort)
    figures: dict[str, list[float]] = {"beat": [], "log": [], "record": [], "other": []}
    for repeat in range(effort.repeats + 1):
        small, large = receiver.logs(FEW), receiver.logs(MANY)
        times_us = receiver.time_receive(small), receiver.time_receive(large)
        beat = receiver.time_receive(receiver.beats())
        other = receiver.time_receive(receiver.services())
        if repeat == 0:
            continue  # A sender's first datagram also pays for the key derivation.
        log = fit_line(times_us[0], FEW, times_us[1], MANY)
        for name, value in zip(figures, (beat, *log, other), strict=True):
            figures[name].append(value)
    yield from figures.items()
    yield "member_bytes", [receiver.member_bytes]
    yield "turn", [iteration_us(receiver.core) for _ in range(effort.repeats)]


def iteration_us(core: GossipCore, iterations: int = 2000) -> float:
    """Returns the microseconds of an idle iteration, which polls the descriptors and the core."""
    with selectors.DefaultSelector() as selector:
        pairs = [socket.socketpair() for _ in range(POLLED_FDS)]
        for one, _ in pairs:
            selector.register(one, selectors.EVENT_READ)
        core.handle_timer(NOW)
        while core.datagrams_to_send(NOW):
            pass
        begin = time.thread_time_ns()
        for _ in range(iterations):
            core.next_timer()
            selector.select(0)
            core.handle_timer(NOW)
            core.next_event()
            core.datagrams_to_send(NOW)
        elapsed_us = us_each(begin, iterations)
        for pair in pairs:
            for one in pair:
                one.close()
    return elapsed_us


def read(effort: Effort) -> list[float]:
    """Returns samples of the microseconds per datagram when a socket is read in full bursts."""
    found = []
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as one,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as other,
    ):
        other.bind(("127.0.0.1", 0))
        reader = DatagramReader(other.fileno())
        for _ in range(effort.repeats * 20):
            for _ in range(BURST):
                one.sendto(SMALL, other.getsockname())
            begin = time.thread_time_ns()
            count = len(reader.read(BURST))
            found.append(us_each(begin, count))
    return found


def measure(effort: Effort) -> dict[str, list[float]]:
    """Returns samples of each field of `Costs`."""
    return {**dict(received(effort)), "receive": read(effort)}


def costs_of(samples: dict[str, list[float]]) -> Costs:
    """Returns the `Costs` that consist of the median of each field's samples."""
    return Costs(**{name: statistics.median(values) for name, values in samples.items()})
