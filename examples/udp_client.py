# SPDX-License-Identifier: BSD-2-Clause
"""Sends each word as a datagram from an ordinary socket, and waits for its reply."""

import argparse
import socket

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("address")
parser.add_argument("port", type=int)
parser.add_argument("words", nargs="+")
arguments = parser.parse_args()

family = socket.AF_INET6 if ":" in arguments.address else socket.AF_INET
try:
    with socket.socket(family, socket.SOCK_DGRAM) as client:
        client.connect((arguments.address, arguments.port))
        for word in arguments.words:
            client.send(word.encode())
            print(client.recv(65535).decode(errors="replace"))
except KeyboardInterrupt:
    parser.exit(1, "interrupted before the reply arrived\n")
except OSError as error:
    parser.exit(1, f"{error}; check that the server is running\n")
