# SPDX-License-Identifier: BSD-2-Clause
"""A UDP proxy on AF_XDP that survives ECMP changes: `proxy.py pop.toml VIP:PORT BACKEND:PORT`."""

import asyncio
import resource
import socket
import sys
from contextlib import closing, suppress
from typing import Any

import pyxdp_gossip as xg

try:
    from uvloop import run
except ImportError:
    from asyncio import run  # type: ignore[assignment]

IDLE_S = 60  # A client is forgotten after one to two such times without a datagram.
FILES = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
CLIENTS_MAX = min(20_000, FILES // 2)  # Each takes a descriptor, and one of 28,000 local ports.
BUFFER = 1 << 20  # All clients share this receive buffer. net.core.rmem_max limits it.
Client = tuple[str, int]


class Proxy(asyncio.DatagramProtocol):
    """Gives each client its own socket to the backend, which keeps the replies separate."""

    def __init__(self, backend: xg.Service) -> None:
        self.family = socket.AF_INET if backend.vip.version == 4 else socket.AF_INET6
        self.backend = str(backend.vip), backend.port
        self.loop = asyncio.get_running_loop()
        self.upstreams: dict[Client, socket.socket] = {}
        # These clients have sent only one datagram, and may be forged. A dict keeps their order.
        self.one_time: dict[Client, None] = {}
        self.active: set[Client] = set()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, client: Client) -> None:
        self.one_time.pop(client, None)
        try:
            upstream = self.upstreams.get(client) or self.admit(client)
            upstream.send(data)
            self.active.add(client)
        except BlockingIOError:  # The datagram is lost, as in any full queue.
            pass
        except OSError:  # The backend is unreachable. The next datagram gets a new socket.
            self.forget(client)

    def relay(self, upstream: socket.socket, client: Client) -> None:
        try:
            self.transport.sendto(upstream.recv(65535), client)
            self.active.add(client)
        except BlockingIOError:
            pass
        except OSError:
            self.forget(client)

    def admit(self, client: Client) -> socket.socket:
        if len(self.upstreams) >= CLIENTS_MAX:
            candidates = self.one_time or self.upstreams
            oldest = next(iter(candidates))
            self.forget(oldest)
        upstream = socket.socket(self.family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.upstreams[client] = upstream
        self.one_time[client] = None
        upstream.connect(self.backend)
        self.loop.add_reader(upstream, self.relay, upstream, client)
        return upstream

    def forget(self, client: Client) -> None:
        self.one_time.pop(client, None)
        self.active.discard(client)
        if upstream := self.upstreams.pop(client, None):
            self.loop.remove_reader(upstream)
            upstream.close()

    def forget_idle(self) -> None:
        for client in self.upstreams.keys() - self.active:
            self.forget(client)
        self.active.clear()


async def serve(config: str, service: xg.Service, backend: xg.Service) -> None:
    async with xg.Node(config) as node:  # It learns the sessions from the replies.
        vip = str(service.vip), service.port
        interface = node.config.host.interface or None
        proxy = Proxy(backend)
        front, _ = await xg.create_datagram_endpoint(lambda: proxy, vip, interface=interface)
        front.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER)
        with closing(front):
            print("ready", flush=True)
            while not await node.wait(IDLE_S):
                proxy.forget_idle()
        sys.exit(f"the node has stopped: {node.failure}")


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    if FILES < 1024:
        sys.exit("the hard limit of open files must be at least 1024: see `ulimit -Hn`")
    resource.setrlimit(resource.RLIMIT_NOFILE, (FILES, FILES))
    config, service, backend = sys.argv[1:]
    with suppress(KeyboardInterrupt):
        run(serve(config, xg.Service.udp(service), xg.Service.udp(backend)))
