# SPDX-License-Identifier: BSD-2-Clause
"""A UDP proxy whose sessions survive ECMP changes: `proxy.py pop.toml VIP:PORT BACKEND:PORT`.

It claims the session on each packet, so the other hosts forward the client's next packets here.
"""

import asyncio
import socket
import sys
from contextlib import suppress

import pyxdp_gossip as xg

IDLE_S = 60
CLIENTS_MAX = 512  # Each client takes a descriptor, and the usual limit is 1024.
Client = tuple[str, int]
backends: dict[Client, socket.socket] = {}  # One socket per client keeps the replies separate.


async def relay_answers(front: socket.socket, client: Client) -> None:
    loop = asyncio.get_running_loop()
    with backends[client] as backend, suppress(OSError):  # The backend refused or timed out.
        while True:
            answer = await asyncio.wait_for(loop.sock_recv(backend, 65535), IDLE_S)
            front.sendto(answer, client)
    del backends[client]  # The client's next packet opens a new socket.


async def proxy(config: str, service: xg.Service, backend: xg.Service) -> None:
    def relay_request() -> None:
        with suppress(OSError):
            data, client = front.recvfrom(65535)
            if client not in backends and len(backends) < CLIENTS_MAX:
                backends[client] = socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
                backends[client].connect((str(backend.vip), backend.port))
                clients.create_task(relay_answers(front, client))
            if client in backends:
                node.claim(xg.Session.udp(client, service))
                backends[client].send(data)

    async with xg.Node(config) as node, asyncio.TaskGroup() as clients:
        with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as front:
            front.bind((str(service.vip), service.port))
            asyncio.get_running_loop().add_reader(front, relay_request)
            print("ready", flush=True)
            try:
                await node.wait()
            finally:
                asyncio.get_running_loop().remove_reader(front)
        raise SystemExit(f"the node has stopped: {node.failure}")


if len(sys.argv) != 4:
    sys.exit(__doc__)
with suppress(KeyboardInterrupt):
    asyncio.run(proxy(sys.argv[1], *map(xg.Service.udp, sys.argv[2:])))
