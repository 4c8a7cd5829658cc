# SPDX-License-Identifier: BSD-2-Clause
"""Sends numbered frames as fast as it can, and prints the rate.

That can saturate the link, and so it needs a spare interface.
"""

import argparse
import time
from collections.abc import Iterator

from spare_interface import require_spare

import pyxdp_gossip as xg

SOURCE_MAC = bytes.fromhex("020000000001")
ETHER_TYPE = bytes.fromhex("88b5")  # IEEE 802 reserves this type for experiments.


def numbered_frames(count: int, size: int, mac: str) -> Iterator[bytes]:
    header = bytes.fromhex(mac.replace(":", "")) + SOURCE_MAC + ETHER_TYPE
    padding = bytes(size)
    for number in range(count):
        frame = header + number.to_bytes(8) + padding
        yield frame[:size]


def generate(interface: str, frames: Iterator[bytes]) -> None:
    require_spare(interface)
    with xg.XskSocket.open(interface, receive=False) as socket:
        start = time.perf_counter()
        sent = socket.send(frames)
        rate = sent / (time.perf_counter() - start)
        print(f"{sent} packets, {rate:,.0f} per second, {socket.mode}")


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("interface")
parser.add_argument("count", type=int)
parser.add_argument("size", type=int, nargs="?", default=60, help="the bytes in a frame")
parser.add_argument("mac", nargs="?", default="ff:ff:ff:ff:ff:ff", help="the destination")
arguments = parser.parse_args()
try:
    generate(arguments.interface, numbered_frames(arguments.count, arguments.size, arguments.mac))
except KeyboardInterrupt:
    parser.exit(2, "interrupted before all frames were sent\n")
except (xg.HostError, ValueError) as error:
    parser.error(str(error))
