# SPDX-License-Identifier: BSD-2-Clause
"""Opens as many established sockets for a service as a large proxy has, without any clients.

A socket in repair mode is established by `connect()` alone, and sends nothing when it closes (see
`TCP_REPAIR` in tcp(7)). `python bench/packet/own_sockets.py VIP PORT FIRST COUNT` opens COUNT such
sockets, prints a line, and keeps them open until its standard input is closed.
"""

from __future__ import annotations

import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from ipaddress import IPv4Address, IPv4Network
from typing import Final

TCP_REPAIR, TCP_REPAIR_QUEUE, TCP_QUEUE_SEQ, TCP_REPAIR_WINDOW = 19, 20, 21, 29  # linux/tcp.h
TCP_SEND_QUEUE: Final = 2
# The number of bytes that each socket appears to have sent. The socket accepts an acknowledgement
# of any of these bytes.
SENT: Final = 1 << 29
# A `struct tcp_repair_window` in which only `max_window` is set.
WINDOW: Final = struct.pack("5I", 0, 0, SENT, 0, 0)
SOCKETS_PER_PROCESS: Final = 15_000
CLIENTS: Final = IPv4Network("10.128.0.0/9")
"""The client addresses. A route to this network must exist before `opened` is called."""
PORTS: Final = 50_000  # The number of ports per client address.
FIRST_PORT: Final = 1024


def client_of(number: int) -> tuple[IPv4Address, int]:
    """Returns the client's address and port of a connection."""
    return CLIENTS[1 + number // PORTS], FIRST_PORT + number % PORTS


@contextmanager
def opened(vip: IPv4Address, port: int, count: int) -> Iterator[None]:
    """Keeps `count` connections open in the calling thread's network namespace.

    Raises:
        RuntimeError: the connections could not be opened.
    """
    with ExitStack() as stack:
        keepers = []
        for first in range(0, count, SOCKETS_PER_PROCESS):
            numbers = (port, first, min(SOCKETS_PER_PROCESS, count - first))
            argv = [sys.executable, __file__, str(vip), *map(str, numbers)]
            keeper = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            keepers.append(stack.enter_context(keeper))
        for keeper in keepers:
            assert keeper.stdout is not None
            if not keeper.stdout.readline():
                raise RuntimeError(f"{count} connections could not be opened")
        yield


def main() -> None:
    """Opens the connections that the command line specifies."""
    vip, port, first, count = sys.argv[1], *map(int, sys.argv[2:])
    kept = []
    for number in range(first, first + count):
        sock = socket.socket()
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR_QUEUE, TCP_SEND_QUEUE)
        sock.setsockopt(socket.IPPROTO_TCP, TCP_QUEUE_SEQ, SENT)
        # In repair mode, the bind succeeds even if a listener already has the port.
        sock.bind((vip, port))
        client, client_port = client_of(number)
        sock.connect((str(client), client_port))
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR_WINDOW, WINDOW)
        kept.append(sock.detach())
    print(len(kept), flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main()
