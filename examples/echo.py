# SPDX-License-Identifier: BSD-2-Clause
"""Sends the frames of an interface back, with their addresses swapped, until Ctrl-C.

Unlike tcpdump, it takes the packets away from the host, and so needs a spare interface.
"""

import argparse

from spare_interface import require_spare

import pyxdp_gossip as xg

IPV4 = b"\x08\x00"


def swap_addresses(packet: memoryview) -> None:
    """Swaps the MAC addresses and any IPv4 addresses, which does not change the checksums."""
    packet[0:12] = bytes(packet[6:12]) + bytes(packet[0:6])
    if bytes(packet[12:14]) == IPV4:
        packet[26:34] = bytes(packet[30:34]) + bytes(packet[26:30])


def echo(interface: str, queue: int | None) -> None:
    require_spare(interface)
    with xg.XskSockets.open(interface, queues=None if queue is None else [queue]) as socket:
        queues = ", ".join(f"queue {member.queue}" for member in socket)
        print(f"{interface}, {queues}: {socket.mode}", flush=True)
        for packet in socket.packets():
            swap_addresses(packet)
            socket.send(packet)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("interface")
parser.add_argument("queue", type=int, nargs="?", help="the only RX queue to serve")
arguments = parser.parse_args()
try:
    echo(arguments.interface, arguments.queue)
except KeyboardInterrupt:
    pass
except (xg.HostError, ValueError) as error:
    parser.error(str(error))
