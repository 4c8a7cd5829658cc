# SPDX-License-Identifier: BSD-2-Clause
"""A UDP server that claims its sessions. It uses only what every release has, so any can run it.

Run as `python node_server.py CONFIG HOST VIP PORT DEVICE node|none`. With an empty DEVICE it uses
an ordinary socket, and otherwise AF_XDP. It prints "ready" when it listens.
"""

from __future__ import annotations

import signal
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import pyxdp_gossip as xg

Request = tuple[Any, Callable[[bytes], object]]  # The sender, and the function that replies.


def of_socket(server: socket.socket) -> Iterator[Request]:
    while True:
        client = server.recvfrom(1)[1]
        yield client[:2], partial(_send, server, client)


def _send(server: socket.socket, client: Any, data: bytes) -> None:
    with suppress(OSError):  # The host has no route while its link is down.
        server.sendto(data, client)


def main(config: str, host: str, vip: str, port: str, device: str, kind: str) -> None:
    with ExitStack() as stack:
        node = stack.enter_context(xg.Node(config)) if kind == "node" else None
        if device:
            fast = stack.enter_context(xg.UdpSocket.open(device, int(port), address=vip))
            requests = ((datagram.sender, datagram.reply) for datagram in fast.datagrams())
        else:
            family = socket.AF_INET6 if ":" in vip else socket.AF_INET
            plain = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            plain.bind((vip, int(port)))
            requests = of_socket(plain)
        print("ready", flush=True)
        service = xg.Service.udp(vip, int(port))
        for client, reply in requests:
            if node:
                node.claim(xg.Session.udp(client, service))
            reply(f"X-Host: {host}".encode())


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        main(*sys.argv[1:])
    except (xg.ConfigError, xg.HostError) as error:
        print(error, flush=True)
        sys.exit(2)
    except KeyboardInterrupt:
        pass
