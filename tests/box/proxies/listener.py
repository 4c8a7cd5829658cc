# SPDX-License-Identifier: BSD-2-Clause
"""An HTTP server that replies like the box's nginx, on a chosen kind of listening socket.

Usage: listener.py HOST KIND ADDRESS PORT
"""

from __future__ import annotations

import ctypes
import os
import socket
import struct
import sys
import threading
from collections.abc import Callable
from typing import Final

IPPROTO_MPTCP: Final = 262
IP_TRANSPARENT: Final = 19
IPV6_TRANSPARENT: Final = 75
TCP_ULP: Final = 31
SO_ATTACH_REUSEPORT_CBPF: Final = 51
BACKLOG: Final = 64
MACVLAN: Final = "mv0"  # The device of the kind "bound".

NR_BPF: Final = {"x86_64": 321, "aarch64": 280}[os.uname().machine]
BPF_MAP_CREATE, BPF_MAP_UPDATE_ELEM = 0, 2
SOCKMAP, SOCKHASH = 15, 18
ATTRIBUTE_BYTES: Final = 128

_kept: list[object] = []  # Maps and sockets that must live as long as the process.


def _bpf(command: int, attributes: bytes) -> int:
    libc = ctypes.CDLL(None, use_errno=True)
    buffer = ctypes.create_string_buffer(attributes.ljust(ATTRIBUTE_BYTES, b"\0"))
    result: int = libc.syscall(NR_BPF, command, buffer, ATTRIBUTE_BYTES)
    if result < 0:
        raise OSError(ctypes.get_errno(), "bpf")
    return result


def _add_to_socket_map(listener: socket.socket, kind: int) -> None:
    """Adds the listener to a new sockmap or sockhash, as sk_lookup dispatchers do."""
    sockets = _bpf(BPF_MAP_CREATE, struct.pack("IIIII", kind, 4, 8, 4, 0))
    key = ctypes.create_string_buffer(bytes(4), 4)
    value = ctypes.create_string_buffer(struct.pack("Q", listener.fileno()), 8)
    pointers = ctypes.addressof(key), ctypes.addressof(value)
    _bpf(BPF_MAP_UPDATE_ELEM, struct.pack("IIQQQ", sockets, 0, *pointers, 0))
    _kept.append(sockets)


def _choose_first(listener: socket.socket) -> None:
    """Attaches a classic BPF program (`ret #0`) that selects the reuseport group's first socket."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0), 8)
    chooser = struct.pack("HxxxxxxQ", 1, ctypes.addressof(program))
    listener.setsockopt(socket.SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, chooser)


def _be_transparent(listener: socket.socket) -> None:
    if listener.family == socket.AF_INET:
        listener.setsockopt(socket.IPPROTO_IP, IP_TRANSPARENT, 1)
    else:
        listener.setsockopt(socket.IPPROTO_IPV6, IPV6_TRANSPARENT, 1)


Option = Callable[[socket.socket], None]
BEFORE_LISTENING: Final[dict[str, Option]] = {
    "transparent": _be_transparent,
    "deferred": lambda sock: sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 5),
    "fast-open": lambda sock: sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_FASTOPEN, 16),
    "reuseport": _choose_first,
}
LISTENING: Final[dict[str, Option]] = {
    "sockmap": lambda sock: _add_to_socket_map(sock, SOCKMAP),
    "sockhash": lambda sock: _add_to_socket_map(sock, SOCKHASH),
}
ACCEPTED: Final[dict[str, Option]] = {
    "ktls": lambda sock: sock.setsockopt(socket.IPPROTO_TCP, TCP_ULP, b"tls"),
}


def make_listener(kind: str, address: str, port: int) -> socket.socket:
    """Returns a listening socket with the options that a proxy of this kind would set."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    protocol = IPPROTO_MPTCP if kind == "mptcp" else 0
    listener = socket.socket(family, socket.SOCK_STREAM, protocol)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if kind == "reuseport":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    if kind == "bound":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, MACVLAN.encode())
    listener.bind((address, port))
    BEFORE_LISTENING.get(kind, lambda _: None)(listener)
    listener.listen(BACKLOG)
    LISTENING.get(kind, lambda _: None)(listener)
    return listener


def serve(connection: socket.socket, answer: bytes) -> None:
    """Replies to each request until the client closes the connection."""
    received = b""
    with connection:
        while chunk := connection.recv(4096):
            received += chunk
            while b"\r\n\r\n" in received:
                received = received.partition(b"\r\n\r\n")[2]
                connection.sendall(answer)


def response_of(host: int) -> bytes:
    """Returns the HTTP response that a host sends."""
    return f"HTTP/1.1 200 OK\r\nX-Host: {host}\r\n\r\n".encode() + bytes(200)


def main() -> None:
    host, kind, address, port = sys.argv[1:]
    answer = response_of(int(host))
    listener = make_listener(kind, address, int(port))
    print("listening", flush=True)
    while True:
        connection, _ = listener.accept()
        ACCEPTED.get(kind, lambda _: None)(connection)
        threading.Thread(target=serve, args=(connection, answer), daemon=True).start()


if __name__ == "__main__":
    main()
