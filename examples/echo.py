# SPDX-License-Identifier: BSD-2-Clause
"""Echoes a queue's packets with their addresses swapped: `echo.py INTERFACE [QUEUE]`.

Unlike tcpdump, it takes the packets away from the host, and so needs a spare interface.
"""

import sys
from contextlib import suppress

from spare_interface import require_spare

import pyxdp_gossip as xg


def swap_addresses(packet: memoryview) -> memoryview:
    packet[0:12] = bytes(packet[6:12]) + bytes(packet[0:6])
    if bytes(packet[12:14]) == b"\x08\x00":  # IPv4. The swap does not change the checksums.
        packet[26:34] = bytes(packet[30:34]) + bytes(packet[26:30])
    return packet


def echo(interface: str, queue: str = "0") -> None:
    require_spare(interface)
    with xg.XskSocket.open(interface, int(queue)) as socket:
        print(f"{interface}, queue {queue}: {socket.mode}", flush=True)
        socket.send(map(swap_addresses, socket.packets()))


try:
    with suppress(KeyboardInterrupt):
        echo(*sys.argv[1:])
except (xg.HostError, TypeError, ValueError) as error:
    sys.exit(print(f"{error}\nusage: echo.py INTERFACE [QUEUE]", file=sys.stderr) or 2)
