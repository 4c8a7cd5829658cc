# SPDX-License-Identifier: BSD-2-Clause
"""Serves TCP and UDP with replies that repeat the host's id: `server HOST ADDRESS PORT`."""

import contextlib
import socket
import struct
import sys
import threading

REQUEST = struct.Struct("!II")  # The lengths of the upload that follows, and of the reply.


def _in_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def _answer(connection, host):
    with connection, contextlib.suppress(OSError, struct.error):
        while True:
            upload, download = REQUEST.unpack(connection.recv(REQUEST.size, socket.MSG_WAITALL))
            if upload:
                connection.recv(upload, socket.MSG_WAITALL)
            connection.sendall(bytes([host]) * download)


def listen(host, address, port):
    """Accepts connections until the returned socket is shut down."""
    listener = socket.create_server((address, port), backlog=512)

    def accept():
        with contextlib.suppress(OSError):
            while True:
                _in_thread(_answer, listener.accept()[0], host)

    _in_thread(accept)
    return listener


def serve_udp(host, address, port):
    bound = socket.socket(type=socket.SOCK_DGRAM)
    bound.bind((address, port))

    def answer():
        while True:
            bound.sendto(bytes([host]), bound.recvfrom(65535)[1])

    _in_thread(answer)


if __name__ == "__main__":
    arguments = int(sys.argv[1]), sys.argv[2], int(sys.argv[3])
    serve_udp(*arguments)
    listen(*arguments)
    threading.Event().wait()
