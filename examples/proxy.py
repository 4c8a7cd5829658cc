# SPDX-License-Identifier: BSD-2-Clause
"""A UDP proxy on AF_XDP that survives ECMP changes: `proxy.py pop.toml VIP:PORT BACKEND:PORT`."""

import asyncio
import socket
import sys
from contextlib import closing, suppress

import pyxdp_gossip as xg

IDLE_S = 60
CLIENTS_MAX = 512  # Each client takes a descriptor, and the usual limit is 1024.
Client = tuple[str, int]
backends: dict[Client, socket.socket] = {}  # One socket per client keeps the replies separate.


async def proxy(config: str, service: xg.Service, backend: xg.Service) -> None:
    family = socket.AF_INET if backend.vip.version == 4 else socket.AF_INET6

    class Front(asyncio.DatagramProtocol):
        def datagram_received(self, data: bytes, client: Client) -> None:
            with suppress(OSError):  # The request is dropped, and the client retransmits it.
                if client not in backends and len(backends) < CLIENTS_MAX:
                    backends[client] = socket.socket(family, socket.SOCK_DGRAM)
                    clients.create_task(relay_replies(client))
                    backends[client].setblocking(False)
                    backends[client].connect((str(backend.vip), backend.port))
                if client in backends:
                    node.claim(xg.Session.udp(client, service))  # Other hosts forward it here.
                    backends[client].send(data)

    async def relay_replies(client: Client) -> None:
        receive = asyncio.get_running_loop().sock_recv
        with backends[client] as upstream, suppress(OSError):  # The backend refused or timed out.
            while True:
                async with asyncio.timeout(IDLE_S):
                    front.sendto(await receive(upstream, 65535), client)
        del backends[client]  # The client's next packet opens a new socket.

    async with xg.Node(config) as node, asyncio.TaskGroup() as clients:
        vip, interface = (str(service.vip), service.port), node.config.host.interface
        front, _ = await xg.create_datagram_endpoint(Front, vip, interface=interface or None)
        with closing(front):
            print("ready", flush=True)
            await node.wait()
        raise SystemExit(f"the node has stopped: {node.failure}")


if len(sys.argv) != 4:
    sys.exit(__doc__)
with suppress(KeyboardInterrupt):
    asyncio.run(proxy(sys.argv[1], *map(xg.Service.udp, sys.argv[2:])))
