# SPDX-License-Identifier: BSD-2-Clause
"""Prints the length of each frame on RX queue 0, and manages the rings itself, until Ctrl-C.

Unlike tcpdump, it takes the packets away from the host, and so needs a spare interface.
"""

import argparse
from contextlib import suppress

from spare_interface import require_spare

import pyxdp_gossip as xg


def offer(socket: xg.XskSocket, addresses: list[int]) -> None:
    """Puts empty frames on the fill ring."""
    socket.fill.reserve(len(addresses))
    socket.fill.write(addresses)
    socket.fill.submit(len(addresses))
    socket.wakeup()


def receive(interface: str) -> None:
    require_spare(interface)
    with (
        xg.XskProgram(interface) as program,  # The sockets must be closed before it.
        xg.Umem(4096) as umem,
        xg.XskSocket(umem, interface, queue=0) as socket,
    ):
        offer(socket, [number * umem.frame_size for number in range(1024)])
        program.add(socket)  # Without offered frames, packets are lost.
        print("ready", flush=True)
        while socket.wait():
            burst = socket.rx.peek(64)  # This is a list of (address, length).
            for address, length in burst:
                packet = umem.frame(address, length)  # This is a view, so nothing is copied.
                print(f"{len(packet)} bytes", flush=True)
            socket.rx.release(len(burst))
            offer(socket, [address for address, _ in burst])


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("interface")
try:
    with suppress(KeyboardInterrupt):
        receive(parser.parse_args().interface)
except (xg.HostError, ValueError) as error:
    parser.error(str(error))
