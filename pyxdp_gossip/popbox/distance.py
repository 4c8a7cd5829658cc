# SPDX-License-Identifier: BSD-2-Clause
"""Puts a client behind a path with delay, jitter and loss, on kernels without netem too.

The router's policy rules send the client's packets, in both directions, into a TUN device. This
program holds each one, and writes it back to that device, from which the router forwards it as
usual. Run it in the router's namespace as `python -m pyxdp_gossip.popbox.distance CLIENT JSON`.
It prints a line for each TCP segment that it has lost, when the retransmission gets through.
"""

from __future__ import annotations

import fcntl
import json
import os
import random
import re
import select
import socket
import struct
import sys
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.failures import BoxError

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000  # linux/if_tun.h
QUEUE_PACKETS: Final = 20_000  # The device keeps a burst while this process waits for a CPU.
READS_MAX: Final = 64  # Packets that are due wait for at most this many reads.
FIRST_TABLE: Final = 1000
READY: Final = "the path is open"
REPAIRED: Final = re.compile(r"^port (\d+): lost at ([\d.]+), repeated at ([\d.]+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Distance:
    """The path between a client and the router. It does not reorder packets.

    Attributes:
        rtt_ms: The mean round-trip time.
        jitter_ms: Each direction's delay varies by up to this much either way.
        loss: The share of packets that each direction loses, from 0 to 1.
    """

    rtt_ms: float
    jitter_ms: float = 0
    loss: float = 0

    def __post_init__(self) -> None:
        if not (0 <= self.jitter_ms <= self.rtt_ms / 2 and 0 <= self.loss <= 1):
            raise BoxError(f"{self}: expected at most half the RTT as jitter, and a loss of 0 to 1")


class DelayLine:
    """One direction of a path. It does no I/O, and times are in seconds."""

    def __init__(self, distance: Distance, chance: random.Random) -> None:
        self._distance = distance
        self._chance = chance
        self._held: deque[tuple[float, bytes]] = deque()

    def put(self, packet: bytes, now: float) -> bool:
        """Takes a packet, and returns False if it is lost."""
        path = self._distance
        if self._chance.random() < path.loss:
            return False
        delay_ms = path.rtt_ms / 2 + self._chance.uniform(-path.jitter_ms, path.jitter_ms)
        self._held.append((now + delay_ms / 1000, packet))
        return True

    @property
    def next_at(self) -> float | None:
        """When the next packet is due, or None if there is none."""
        return self._held[0][0] if self._held else None

    def pop_due(self, now: float) -> list[bytes]:
        due = []
        while self._held and self._held[0][0] <= now:
            due.append(self._held.popleft()[1])
        return due


class Losses:
    """Finds the times in which a connection was silent because the path had lost a TCP segment."""

    def __init__(self) -> None:
        # Maps a client's port to the lost segment's ports and numbers, and to the time of the loss.
        self._lost: dict[int, tuple[bytes, float]] = {}

    def track(self, packet: bytes, now: float, *, is_to_client: bool, is_lost: bool) -> str | None:
        """Returns a line of the form `REPAIRED` if a port's next packet repeats its lost one."""
        if not (is_lost or self._lost):
            return None
        protocol, at = (packet[9], 4 * (packet[0] & 15)) if packet[0] >> 4 == 4 else (packet[6], 40)
        if protocol != socket.IPPROTO_TCP:
            return None
        segment = packet[at : at + 12]
        port = int.from_bytes(segment[2:4] if is_to_client else segment[:2])
        lost, lost_at = self._lost.pop(port, (b"", now))
        if is_lost:
            self._lost[port] = segment, lost_at if lost == segment else now
        elif lost == segment:
            return f"port {port}: lost at {lost_at:.3f}, repeated at {now:.3f}"
        return None


def repaired_losses(log: str) -> list[tuple[int, float, float]]:
    """Returns the client's port and the monotonic times of each loss and its retransmission."""
    return [(int(port), float(lost), float(again)) for port, lost, again in REPAIRED.findall(log)]


def device_of(client: int) -> str:
    return f"far{client}"


def router_script(client: int) -> str:
    """Returns the script that diverts a client's packets, once its device exists."""
    device, table = device_of(client), FIRST_TABLE + client
    address, port = names.client_address(client), names.client_port(client)
    lines = [f"ip link set {device} mtu {names.POP_MTU} txqueuelen {QUEUE_PACKETS} up"]
    for family, own in ((4, address.ipv4), (6, address.ipv6)):
        lines += [
            f"ip -{family} route add default dev {device} table {table}",
            f"ip -{family} rule add iif {port} lookup {table}",
            f"ip -{family} rule add iif {names.BRIDGE} to {own} lookup {table}",
        ]
    return "\n".join(lines)


def _carry(tun: int, client: int, distance: Distance) -> None:
    address = names.client_address(client)
    ipv4, ipv6 = ip_address(address.ipv4).packed, ip_address(address.ipv6).packed
    up, down = lines = [DelayLine(distance, random.Random(f"{client}/{n}")) for n in range(2)]
    losses = Losses()
    while True:
        due_at = min((at for line in lines if (at := line.next_at) is not None), default=None)
        select.select([tun], [], [], due_at and max(0.0, due_at - time.monotonic()))
        with suppress(BlockingIOError):
            for _ in range(READS_MAX):
                packet = os.read(tun, 0xFFFF)
                is_to_client = (
                    packet[16:20] == ipv4 if packet[0] >> 4 == 4 else packet[24:40] == ipv6
                )
                now = time.monotonic()
                is_lost = not (down if is_to_client else up).put(packet, now)
                if report := losses.track(packet, now, is_to_client=is_to_client, is_lost=is_lost):
                    print(report, flush=True)
        for line in lines:
            for packet in line.pop_due(time.monotonic()):
                os.write(tun, packet)


def main() -> None:
    client, distance = int(sys.argv[1]), Distance(**json.loads(sys.argv[2]))
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(
        tun, TUNSETIFF, struct.pack("16sH", device_of(client).encode(), IFF_TUN | IFF_NO_PI)
    )
    print(READY, flush=True)
    _carry(tun, client, distance)


if __name__ == "__main__":
    main()
