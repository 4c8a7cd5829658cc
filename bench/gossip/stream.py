# SPDX-License-Identifier: BSD-2-Clause
"""Measures how fast one core processes a busy host's full datagrams, and their size on the wire."""

from __future__ import annotations

import os
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from bench.gossip.codec import RECORDS_PER_DATAGRAM, events
from bench.gossip.figures import Effort, Row, row
from bench.gossip.pop import GOSSIP_PORT, GossipPop, pop_of, wait_until
from pyxdp_gossip._native import OwnershipLog, OwnerStates, SessionTable, buckets_for
from pyxdp_gossip.agent.network.gossip_socket import GossipSocket
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.event_records import EVENT, EventKind
from pyxdp_gossip.gossip import GossipCore, LocalHost
from pyxdp_gossip.gossip.events import FlushNow, SocketEvents, Synced
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.header import HEADER, DatagramType
from pyxdp_gossip.linux.netlink.socket_buffers import set_buffers
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import call_inside

RECEIVER, SENDER = 1, 2
SENDER_ADDRESS: Final = IPv4Address(names.host_address(SENDER).ipv4)
SESSIONS_MAX: Final = 1_000_000  # The stream opens this many sessions, closes them, and repeats.
FLUSH_NS: Final = 1_000_000
# The prebuilt datagrams start at this encryption counter. The lower counters are left for the
# datagrams of the join, which are built later but sent first.
JOIN_COUNTERS: Final = 10_000
BURST: Final = 64  # The number of datagrams sent between two checks of the receiver's queue.
# The sender pauses while more bytes than this are queued in the receiver's sockets. A socket's
# buffer holds 16 MiB.
QUEUE_MAX_BYTES: Final = 6 << 20
# The indexes of the columns local_address and tx_queue:rx_queue in /proc/net/udp.
LOCAL, QUEUES = 1, 4
PAUSE_S: Final = 0.0005
ETH_P_ALL: Final = 3
CAPTURE_BYTES: Final = 64 << 20
RECEIVE_BYTES: Final = 2048
# Offsets in a UDP over IPv4 frame that has no IP options or VLAN tags.
SOURCE: Final = slice(26, 30)
UDP_AT: Final = 34
TYPE_AT: Final = 43
HEARTBEAT_MAX_BYTES: Final = 1000  # A frame that is longer than this cannot be a heartbeat.
ORDINARY: Final = frozenset(
    ("datagrams_in", "bytes_in", "datagrams_out", "bytes_out", "batches_received")
)
HOW_STREAM: Final = (
    "end_to_end: a real agent on one core (its CPU time by its cgroup: sockets, seals, records, "
    "timers) takes in sealed datagrams of opens and closes over a veth. The sender, on the other "
    "core, waits while the receiver's socket holds 6 MB; the kernel's way to that socket "
    "is on the sender's core."
)


def new_core(config: Config, envelope: Envelope, sessions: int, now: int) -> GossipCore:
    """Creates the gossip core of the sending host, with its own tables."""
    owners = OwnerStates()
    owners.activate(SENDER)
    table4, table6 = SessionTable(4, buckets_for(sessions), owners), SessionTable(6, 2, owners)
    services = dict(enumerate(config.services))
    return GossipCore(
        LocalHost(SENDER, SENDER_ADDRESS, config.dataplane.tunnel_port, services),
        envelope,
        log=OwnershipLog(table4, table6, SENDER),
        owners=owners,
        tables={4: table4, 6: table6},
        timing=config.gossip.timing,
        wall_offset=time.time_ns() - time.monotonic_ns(),
        now=now,
    )


def plain_payloads(config: Config, records: int) -> list[bytes]:
    """Returns the unencrypted payloads of full batches with `records` opens and closes in total."""
    batches = records // RECORDS_PER_DATAGRAM
    sessions = min(SESSIONS_MAX // RECORDS_PER_DATAGRAM, batches) * RECORDS_PER_DATAGRAM
    opens = events(sessions)
    closes = bytearray(opens)
    closes[:: EVENT.size] = bytes([EventKind.CLOSE]) * sessions
    whole = opens + closes
    # Each batch advances the core's clock by FLUSH_NS. The clock starts behind by the sum of these
    # steps, so that it reaches the current time with the last batch.
    now = time.monotonic_ns() - batches * FLUSH_NS
    core = new_core(config, Envelope(SENDER, 1, 1), sessions, now)
    core.handle_timer(now)
    core.datagrams_to_send(now)  # Discard the core's initial HELLO.
    payloads: list[bytes] = []
    size = RECORDS_PER_DATAGRAM * EVENT.size
    for number in range(batches):
        start = number * size % len(whole)
        core.handle_event(SocketEvents(whole[start : start + size]), now)
        core.handle_event(FlushNow(), now)
        now += FLUSH_NS
        payloads += [data[HEADER.size :] for _, data in core.datagrams_to_send(now)]
    if len(payloads) != batches:
        raise RuntimeError(f"{batches} batches became {len(payloads)} datagrams")
    return payloads


class Sender:
    """A host that runs only a `GossipCore` to join the POP, and then sends prebuilt datagrams."""

    def __init__(self, pop: GossipPop, payloads: list[bytes]) -> None:
        self._pop = pop
        config = Config.load(pop.box.agent(RECEIVER).config)
        assert isinstance(config.gossip.group, IPv4Address)
        start = (SENDER, time.time_ns(), int.from_bytes(os.urandom(8)))
        envelope = Envelope(*start, keys=config.gossip.keys)
        for _ in range(JOIN_COUNTERS):
            envelope.seal(DatagramType.LOG, b"")
        self.datagrams = [envelope.seal(DatagramType.LOG, payload) for payload in payloads]
        now = time.monotonic_ns()
        self._core = new_core(
            config, Envelope(*start, keys=config.gossip.keys), RECORDS_PER_DATAGRAM, now
        )
        space = pop.box.host_namespace(SENDER)
        endpoint = ("eth0", SENDER_ADDRESS, config.gossip.group, config.gossip.port)
        self._socket = call_inside(space, GossipSocket, *endpoint)
        process = pop.box.agent(RECEIVER).process
        assert process is not None  # The agent is running.
        self._udp = Path(f"/proc/{process.pid}/net/udp")

    def close(self) -> None:
        """Closes the gossip sockets."""
        self._socket.close()

    def join(self) -> None:
        """Runs the core until it is synced and the receiver has marked the sender as active."""
        synced = False
        is_active = self._pop.view(RECEIVER).owners.is_active

        def step() -> bool:
            nonlocal synced
            for data, source in self._socket.receive(BURST):
                self._core.receive_datagram(data, source, time.monotonic_ns())
            now = time.monotonic_ns()
            self._core.handle_timer(now)
            for destination, data in self._core.datagrams_to_send(now):
                self._socket.send(destination, data)
            while (event := self._core.next_event()) is not None:
                synced = synced or isinstance(event, Synced)
            return synced and is_active(SENDER)

        wait_until("the sender has joined", step, PAUSE_S)

    def queued(self) -> int:
        """Returns the number of bytes queued in the receiver's sockets."""
        rows = (line.split() for line in self._udp.read_text().splitlines()[1:])
        mine = (row for row in rows if row[LOCAL].endswith(f":{GOSSIP_PORT:04X}"))
        return sum(int(row[QUEUES].partition(":")[2], 16) for row in mine)

    def send(self) -> None:
        """Sends all datagrams without overflowing the receiver, and waits until they are read."""
        for start in range(0, len(self.datagrams), BURST):
            while self.queued() > QUEUE_MAX_BYTES:
                time.sleep(PAUSE_S)
            for data in self.datagrams[start : start + BURST]:
                self._socket.send(None, data)
        wait_until("all is read", lambda: self.queued() == 0, PAUSE_S)


@contextmanager
def sending(records: int) -> Iterator[tuple[GossipPop, Sender]]:
    """Creates a POP with one agent, and a joined sender that has `records` records to send."""
    with pop_of(2, running=1, sessions=SESSIONS_MAX) as pop:
        config = Config.load(pop.box.agent(RECEIVER).config)
        with closing(Sender(pop, plain_payloads(config, records))) as sender:
            sender.join()
            yield pop, sender


def receiver_counters(pop: GossipPop) -> dict[str, int]:
    """Returns the receiver's counters of applied records, and of all discarded input."""
    stats = pop.box.agent_stats(RECEIVER)
    gossip, sockets = stats["gossip"], stats["socket"]
    counted = {name: count for name, count in gossip.items() if name not in ORDINARY}
    return {**counted, "overflowed": sockets["overflowed"]}


def end_to_end(effort: Effort, _seed: int) -> list[Row]:
    """Measures the records per second that one core processes, from the socket to the table."""
    cpus = sorted(os.sched_getaffinity(0))
    with sending(effort.stream_records) as (pop, sender):
        pop.pin(RECEIVER, cpus[-1])
        os.sched_setaffinity(0, {cpus[0]})
        try:
            before = receiver_counters(pop)
            begin_us, begin = pop.cpu_us(RECEIVER), time.monotonic()
            sender.send()
            # The agent answers this query only after it has applied every datagram that it read.
            after = receiver_counters(pop)
            wall_s, cpu_us = time.monotonic() - begin, pop.cpu_us(RECEIVER) - begin_us
        finally:
            os.sched_setaffinity(0, set(cpus))
    grown = {name: after[name] - before[name] for name in after if after[name] != before[name]}
    applied = grown.pop("records_applied", 0)
    records = len(sender.datagrams) * RECORDS_PER_DATAGRAM
    return [
        row(
            what="end_to_end",
            value=applied / cpu_us,
            unit="M events/CPU s",
            target="5 M/s",
            per_wall_s=round(applied / wall_s / 1e6, 3),
            cpu_us_per_datagram=round(cpu_us / len(sender.datagrams), 1),
            records_a_datagram=RECORDS_PER_DATAGRAM,
            lost=records - applied,
            lost_by=grown,
            how=HOW_STREAM,
        )
    ]


def log_frames(capture: socket.socket) -> list[int]:
    """Returns the lengths of the captured frames that carry a batch of the sender's log."""
    lengths: list[int] = []
    while True:
        try:
            frame = capture.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return lengths
        udp = (
            struct.unpack_from("!HH", frame, UDP_AT) if len(frame) > HEARTBEAT_MAX_BYTES else (0, 0)
        )
        if udp[1] == GOSSIP_PORT and frame[SOURCE] == SENDER_ADDRESS.packed:
            is_log = frame[TYPE_AT] & 0x7F == DatagramType.LOG
            lengths += [len(frame)] if is_log and len(frame) > HEARTBEAT_MAX_BYTES else []


def wire_bytes(effort: Effort, _seed: int) -> list[Row]:
    """Measures the bytes per IPv4 OPEN in full batches, captured at the receiver's bridge port."""

    def open_capture() -> socket.socket:
        made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK)
        set_buffers(made, receive=CAPTURE_BYTES)
        made.bind((names.host_port(RECEIVER), ETH_P_ALL))
        return made

    with (
        sending(effort.wire_records) as (pop, sender),
        closing(call_inside(pop.box.router_namespace(), open_capture)) as capture,
    ):
        sender.send()
        lengths = log_frames(capture)
    if len(lengths) != len(sender.datagrams):
        raise RuntimeError(f"{len(lengths)} of {len(sender.datagrams)} frames were captured")
    records = len(lengths) * RECORDS_PER_DATAGRAM
    return [
        row(
            what="wire_bytes",
            value=sum(lengths) / records,
            unit="bytes/OPEN",
            target="<= 9.5",
            frames=len(lengths),
            frame_len=max(lengths),
            records_a_datagram=RECORDS_PER_DATAGRAM,
        )
    ]
