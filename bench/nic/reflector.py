# SPDX-License-Identifier: BSD-2-Clause
"""Returns each stray with swapped MAC addresses, from a Python loop that sees every frame.

Usage: `python -m bench.nic.reflector INTERFACE`. It runs until SIGTERM.
"""

from __future__ import annotations

import signal
import sys
from array import array
from contextlib import suppress
from typing import Final

from pyxdp_gossip import HostError, XskSocket

BURST: Final = 64
PORT: Final = 443  # This repeats veth/link.py, which takes long to import in an emulated machine.


def opened(interface: str) -> XskSocket:
    """Opens a socket for the strays alone, in zero-copy mode if that is possible."""
    with suppress(HostError):
        return XskSocket.open(interface, 0, tcp=PORT, mode="zero-copy")
    return XskSocket.open(interface, 0, tcp=PORT, mode="copy")


def reflect(socket: XskSocket) -> None:
    """Sends every frame back from the buffer in which it arrived."""
    places, memory = array("Q", bytes(16 * BURST)), socket.memory
    while True:
        words = 2 * socket.receive_into(places)
        first = places[0]
        # All strays come from the same port.
        swapped = bytes(memory[first + 6 : first + 12]) + bytes(memory[first : first + 6])
        for at in places[:words:2]:
            memory[at : at + 12] = swapped
        socket.send_from(places[:words])


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), opened(sys.argv[1]) as sock:
        reflect(sock)
