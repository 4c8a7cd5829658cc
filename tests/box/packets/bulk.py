# SPDX-License-Identifier: BSD-2-Clause
"""A TCP server for one host that receives or sends a large transfer on each connection.

Run it as `python bulk.py IPV4 IPV6 PORT`. It starts quickly because it does not import the package.
A client first sends one letter. After "U" it uploads BULK_BYTES, and the server replies with their
SHA-256 digest. After "D" and one more byte, the server sends BULK_BYTES.
"""

from __future__ import annotations

import hashlib
import random
import socket
import sys
import threading
from contextlib import closing
from typing import Final

BULK_BYTES: Final = 10_000_000
READY: Final = b"!"  # The server's reply to the first letter.
CHUNK: Final = 65536


def content() -> bytes:
    """Returns the data of a transfer, which is the same on the client and on the server."""
    return random.Random(1500).randbytes(BULK_BYTES)


def receive(connection: socket.socket, count: int) -> bytes:
    """Receives `count` bytes, or fewer if the peer closes the connection first."""
    data = bytearray()
    while len(data) < count and (chunk := connection.recv(min(CHUNK, count - len(data)))):
        data += chunk
    return bytes(data)


def _serve(connection: socket.socket, data: bytes) -> None:
    with closing(connection):
        kind = connection.recv(1)
        connection.sendall(READY)
        if kind == b"U":
            connection.sendall(hashlib.sha256(receive(connection, BULK_BYTES)).digest())
        elif kind == b"D":
            connection.recv(1)
            connection.sendall(data)


def _accept(listener: socket.socket, data: bytes) -> None:
    while True:
        connection, _ = listener.accept()
        threading.Thread(target=_serve, args=(connection, data), daemon=True).start()


def main() -> None:
    """Serves until the process is killed."""
    vip4, vip6, port = sys.argv[1], sys.argv[2], int(sys.argv[3])
    data = content()
    listeners = [
        socket.create_server((vip4, port)),
        socket.create_server((vip6, port), family=socket.AF_INET6),
    ]
    threads = [threading.Thread(target=_accept, args=(listener, data)) for listener in listeners]
    for thread in threads:
        thread.start()


if __name__ == "__main__":
    main()
