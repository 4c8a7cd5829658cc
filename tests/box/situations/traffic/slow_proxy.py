# SPDX-License-Identifier: BSD-2-Clause
"""A proxy that reads no upload until the play ends, like one whose backend is busy.

It shrinks its receive buffer after accept(), as HAProxy does for `tune.rcvbuf.client`. Linux then
drops data that its window had allowed, and the client retransmits it for as long as it waits.

Run as `python -m tests.box.situations.traffic.slow_proxy VIP PORT HOST FINISH_FILE`.
"""

import socket
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

UPLOAD_BYTES = 200_000
RECEIVE_BUFFER_BYTES = 16384
POLL_S = 0.2


def serve(connection: socket.socket, host: int, finish_file: str) -> None:
    """Sends the host's id at once, and again after the upload."""
    with connection, suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        connection.sendall(bytes([host]))
        while not Path(finish_file).exists():
            time.sleep(POLL_S)
        connection.recv(UPLOAD_BYTES, socket.MSG_WAITALL)
        connection.sendall(bytes([host]))


def main(vip: str, port: str, host: str, finish_file: str) -> None:
    """Serves until the process is killed."""
    listener = socket.create_server((vip, int(port)))
    while True:
        threading.Thread(target=serve, args=(listener.accept()[0], int(host), finish_file)).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
