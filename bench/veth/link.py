# SPDX-License-Identifier: BSD-2-Clause
"""Manages the veth pair between the frame senders and a forwarder, and counts its traffic."""

from __future__ import annotations

import contextlib
import json
import random
import socket
import struct
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from bench.harness import programs
from bench.harness.world import World
from bench.veth.sender import Sender
from pyxdp_gossip.linux.bpf.libbpf import BpfObject, possible_cpus

SENDER, HOST = "send", "host"  # The names of the two namespaces.
SENDER_DEVICE, HOST_DEVICE = "sn0", "xg0"
SENDER_MAC, HOST_MAC = bytes.fromhex("02000a080002"), bytes.fromhex("02000a080001")
HOST_ADDRESS, PEER_ADDRESS = IPv4Address("10.8.0.1"), IPv4Address("10.8.0.2")
VIP, PORT = IPv4Address("198.51.100.1"), 443
VIPS: Final[dict[int, IPv4Address | IPv6Address]] = {4: VIP, 6: IPv6Address(f"2001:db8::{VIP}")}
MIXED: Final = 0  # In place of an IP version, this selects 32 services, 30 % IPv6 and 25 % UDP.
TUNNEL_PORT: Final = 6080
FIRST_CLIENT: Final = IPv4Address("11.0.0.0")
# The bytes of a client's address in front of its last 32 bits, by IP version.
CLIENT_PREFIXES: Final = {4: b"", 6: IPv6Address("2001:db8:200::").packed[:12]}
PORTS_PER_CLIENT: Final = 16  # This must match csrc/sending.h.
FIRST_PORT: Final = 1024
LINK_MTU: Final = 1600

DRAIN_S: Final = 0.2

EXPECTED: Final = struct.Struct("<6sH4s")  # struct expected
BACKLOG: Final = struct.Struct("<QQ")  # struct backlog
PER_CPU: Final = struct.Struct("<Q")


@dataclass(frozen=True, slots=True)
class Ends:
    """The two ports of a link: that of the senders, and that of the forwarder."""

    sender_device: str
    host_device: str
    sender_mac: bytes
    host_mac: bytes
    mtu: int


VETH: Final = Ends(SENDER_DEVICE, HOST_DEVICE, SENDER_MAC, HOST_MAC, LINK_MTU)


def client_keys() -> list[bytes]:
    """Returns each client port as the 2 bytes that follow the client's address in a session key."""
    return [struct.pack("!H", FIRST_PORT + number) for number in range(PORTS_PER_CLIENT)]


def make_frame(family: int = 4, ends: Ends = VETH) -> tuple[bytes, int]:
    """Returns a minimal TCP ACK to the VIP, and the sum of its IPv4 header's 16-bit words.

    The sender fills in the client's address and port, and computes the IP checksum from the sum.
    """
    tcp = struct.pack("!HHIIBBHHH", 0, PORT, 1, 1, 0x50, 0x10, 0xFFFF, 0, 0)
    macs = ends.host_mac + ends.sender_mac
    if family == 6:
        ip = struct.pack("!IHBB16s16s", 6 << 28, 20, 6, 64, CLIENT_PREFIXES[6], VIPS[6].packed)
        return macs + b"\x86\xdd" + ip + tcp, 0
    ip = struct.pack("!BBHHHBBH4s4s", 0x45, 0, 40, 0, 0, 64, 6, 0, bytes(4), VIP.packed)
    frame = macs + b"\x08\x00" + ip + tcp
    return frame.ljust(programs.FRAME_BYTES, b"\0"), sum(struct.unpack("!10H", ip))


def service_of(client: int, family: int) -> tuple[int, int, str]:
    """Returns the IP version, port and protocol of a client's sessions."""
    if family != MIXED:
        return family, PORT, "tcp"
    return 6 if client // 32 % 10 < 3 else 4, PORT + client % 8, "tcp" if client & 24 else "udp"


def strays(count: int, sessions: int, seed: int, family: int = 4) -> list[bytes]:
    """Returns packets of random sessions. None of them looks like a retransmission."""
    templates, frames, chance = (
        {version: make_frame(version) for version in VIPS},
        [],
        random.Random(seed),
    )
    for number in range(count):
        client, port = divmod(chance.randrange(sessions), PORTS_PER_CLIENT)
        client += int(FIRST_CLIENT)
        version, vip_port, protocol = service_of(client, family)
        frame, ip_sum = bytearray(templates[version][0]), templates[version][1]
        protocol_at, client_at, l4_at = (23, 26, 34) if version == 4 else (20, 34, 54)
        struct.pack_into("!I", frame, client_at, client)
        struct.pack_into("!HH", frame, l4_at, FIRST_PORT + port, vip_port)
        struct.pack_into("<II", frame, l4_at + 4, number, number)
        if protocol == "udp":
            frame[protocol_at], ip_sum = socket.IPPROTO_UDP, ip_sum + 17 - 6
            struct.pack_into("!HH", frame, l4_at + 4, 20, 1)
        if version == 4:
            struct.pack_into("!H", frame, 24, -(ip_sum + client) % 0xFFFF)
        frames.append(bytes(frame))
    return frames


@dataclass(frozen=True, slots=True)
class Counts:
    """The counters of both ends since the link was created.

    Attributes:
        at_s: the time of the reading, on the monotonic clock.
        cpu_s: the CPU time of the sending threads, which includes the sink and an XDP forwarder.
        sent: the number of frames that the senders put into the veth.
        good: the number of frames that came back as expected.
        other: the number of all other frames that came back.
    """

    at_s: float
    cpu_s: float
    sent: int
    good: int
    other: int


class Link:
    """A pair of ports between the senders and a forwarder.

    At the senders' end, a sink program counts the frames that the forwarder sends back.

    Args:
        traffic: a BPF object for each sender. The sink comes from the first object.
        cpus: the CPU of each sender. The link has one queue per sender, and a frame's RX queue is
            its sender's CPU number modulo the number of queues.
        ends: the ports. By default, they are those of the veth pair that `up` creates.
        method: the sending method, if not the best one that the kernel allows.
    """

    def __init__(
        self,
        world: World,
        traffic: Sequence[BpfObject],
        cpus: Sequence[int],
        ends: Ends = VETH,
        method: str | None = None,
    ) -> None:
        self.world = world
        self.ends = ends
        self.method = method
        self._traffic = traffic[0]
        self.queues = len(cpus)
        self._senders = [
            Sender(world.namespace(SENDER), load, cpu, self.queues)
            for load, cpu in zip(traffic, cpus, strict=True)
        ]

    @contextmanager
    def up(
        self, sink: str, sessions: int, seed: int, outer_len: int, family: int = 4
    ) -> Iterator[None]:
        """Creates the pair and attaches the sink. On exit, the pair and its programs are removed.

        Args:
            outer_len: the expected length in bytes of the outer headers on returned frames.
            family: the IP version of the clients.
        """
        world = self.world
        host = world.namespace(HOST)
        like = f"mtu {LINK_MTU} numtxqueues {self.queues} numrxqueues {self.queues}"
        pair = f"link add {SENDER_DEVICE} address {SENDER_MAC.hex(':')} {like} type veth"
        peer = f"peer name {HOST_DEVICE} address {HOST_MAC.hex(':')} {like} netns {host}"
        world.ip(SENDER, f"{pair} {peer}")
        try:
            for short, device in ((SENDER, SENDER_DEVICE), (HOST, HOST_DEVICE)):
                world.ip(short, f"link set {device} up")
            world.ip(HOST, f"addr add {HOST_ADDRESS}/24 dev {HOST_DEVICE}")
            self.prepare(sessions, seed, outer_len, family)
            with self.sinking(sink):
                yield
        finally:
            world.ip(SENDER, f"link del {SENDER_DEVICE}")

    def _sender_index(self) -> int:
        return self.world.call(SENDER, socket.if_nametoindex, self.ends.sender_device)

    @contextmanager
    def sinking(self, sink: str) -> Iterator[None]:
        """Attaches a sink program of bpf/traffic.bpf.c to the senders' port."""
        attach = programs.attached(self._traffic.program_fd(sink), self._sender_index())
        self.world.call(SENDER, attach.__enter__)
        try:
            yield
        finally:
            attach.__exit__(None, None, None)

    def prepare(self, sessions: int, seed: int, outer_len: int, family: int = 4) -> None:
        """Sets the frames that are sent and expected, and resets the counters."""
        ifindex = self._sender_index()
        frame, ip_sum = make_frame(family, self.ends)
        state = seed * 2654435761
        for number, sender in enumerate(self._senders):
            sender.prepare(ifindex, sessions, state + number, int(FIRST_CLIENT), frame, ip_sum)
        want = EXPECTED.pack(self.ends.sender_mac, outer_len, VIP.packed)
        self._traffic.maps["expected"].update(bytes(4), want)
        empty = bytes(PER_CPU.size * possible_cpus())
        for which in (0, 1):
            self._traffic.maps["sunk"].update(which.to_bytes(4, "little"), empty)

    def counts(self) -> Counts:
        """Returns the current counters."""
        sunk = []
        at_s = time.monotonic()
        cpu_s = sum(sender.cpu_s for sender in self._senders)
        sent = sum(sender.sent for sender in self._senders)
        for which in (0, 1):
            size = PER_CPU.size * possible_cpus()
            values = self._traffic.maps["sunk"].lookup(which.to_bytes(4, "little"), size)
            sunk.append(sum(value for (value,) in PER_CPU.iter_unpack(values or b"")))
        return Counts(at_s, cpu_s, sent, *sunk)

    def expect(self, frames: int) -> None:
        """Makes the sink record the time at which this many further frames have come back."""
        self._traffic.maps["backlog"].update(bytes(4), BACKLOG.pack(frames, 0))

    def completed_at_ns(self) -> int:
        """Returns that time on the monotonic clock, or 0 while frames are missing."""
        value = self._traffic.maps["backlog"].lookup(bytes(4), BACKLOG.size)
        return int(BACKLOG.unpack(value or b"")[1])

    @contextmanager
    def sending(self, rate_pps: float | None) -> Iterator[None]:
        """Sends from one thread per queue, at `rate_pps` in total, or at full speed if None."""
        interval_ns = int(1e9 * self.queues / rate_pps) if rate_pps else 0
        with contextlib.ExitStack() as stack:
            for sender in self._senders:
                stack.callback(sender.stop)
                sender.start(interval_ns, self.method)
            yield

    def device_statistics(self) -> dict[str, int]:
        """Returns the kernel's counters for the forwarder's interface (`ethtool -S`)."""
        lines = self.world.exec(HOST, f"ethtool -S {HOST_DEVICE}").splitlines()
        pairs = (line.rpartition(":") for line in lines)
        return {name.strip(): int(value) for name, _, value in pairs if value.strip().isdigit()}

    def tx_dropped(self) -> int:
        """Returns how many forwarded frames the kernel dropped because the sender's ring was full.

        The count covers both XDP_TX and AF_XDP sockets.
        """
        shown = json.loads(self.world.exec(HOST, f"ip -j -s link show {HOST_DEVICE}"))
        return int(shown[0]["stats64"]["tx"]["dropped"])
