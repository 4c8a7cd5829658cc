# SPDX-License-Identifier: BSD-2-Clause
"""Sends what any address on the Internet receives: a SYN flood, and scans with SYNs and ACKs.

Run as `python -m tests.box.situations.traffic.background` in the namespace of client 1. The packets
come from 198.18.0.0/15 (RFC 2544), to which the router discards all replies.
"""

from __future__ import annotations

import random
import socket
import struct
import time
from ipaddress import IPv4Address
from typing import Final

from pyxdp_gossip.forward.checksum import folded_sum
from pyxdp_gossip.popbox import names

SOURCES: Final = "198.18.0.0/15"
SYN, ACK = 0x02, 0x10
TICK_S: Final = 0.01
# The packets of one tick: their number, flags and port, or None for a random port. The flood fills
# the listeners' SYN queues within a second, so that the hosts answer with SYN cookies.
TICK: Final = ((100, SYN, names.VIP_PORT), (2, ACK, names.VIP_PORT), (2, SYN, None), (2, ACK, None))


def segment(chance: random.Random, flags: int, port: int) -> bytes:
    """Returns an IP packet with a TCP segment from a random client."""
    client = int(IPv4Address(SOURCES.partition("/")[0])) + chance.getrandbits(17)
    addresses = client.to_bytes(4) + socket.inet_aton(names.VIP4)
    numbers = chance.getrandbits(32), chance.getrandbits(32) if flags & ACK else 0
    tcp = struct.pack("!HHIIBBH", chance.randrange(1024, 65536), port, *numbers, 0x50, flags, 1024)
    checksum = ~folded_sum(addresses + struct.pack("!HH", socket.IPPROTO_TCP, 20) + tcp) & 0xFFFF
    ip = struct.pack("!BBHIBBH", 0x45, 0, 40, 0, 64, socket.IPPROTO_TCP, 0) + addresses
    return ip + tcp + struct.pack("!HH", checksum, 0)


def main() -> None:
    """Sends until the process is killed."""
    chance = random.Random(1)
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sender:
        while True:
            time.sleep(TICK_S - time.monotonic() % TICK_S)
            for count, flags, port in TICK:
                for _ in range(count):
                    packet = segment(chance, flags, port or chance.randrange(1024, 65536))
                    sender.sendto(packet, (names.VIP4, 0))


if __name__ == "__main__":
    main()
