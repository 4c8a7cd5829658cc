# SPDX-License-Identifier: BSD-2-Clause
"""Echoes lines on a TCP port of all addresses, and datagrams on the same port of one address.

Run it as `python -m tests.box.host.echo_server PORT ADDRESS`.
"""

import socket
import sys
from threading import Thread


def echo_lines(connection: socket.socket) -> None:
    with connection, connection.makefile("rb") as lines:
        for line in lines:
            connection.sendall(line)


def echo_datagrams(udp: socket.socket) -> None:
    while True:
        udp.sendto(*udp.recvfrom(2048))


def main(port: int, address: str) -> None:
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.bind((address, port))
    Thread(target=echo_datagrams, args=(udp,), daemon=True).start()
    listener = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
    print("listening", flush=True)
    while True:
        Thread(target=echo_lines, args=(listener.accept()[0],), daemon=True).start()


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
