# SPDX-License-Identifier: BSD-2-Clause
"""Runs one of the UDP servers of `udp_echo.py`.

The arguments are the application, the server's name, the interface, and a file to create when the
port is open. A name is an API and an event loop, such as "bursts(), asyncio". If the file has a
sibling with the suffix .toml, the process also runs a `Node`.
"""

from __future__ import annotations

import asyncio
import ctypes
import runpy
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

import uvloop
from dnslib import RR, A, DNSRecord  # type: ignore[import-untyped]

import pyxdp_gossip as xg
from pyxdp_gossip.popbox.certificate import write_certificate
from pyxdp_gossip.popbox.http3 import server as http3
from tools.paths import ROOT

ADDRESS, PORT = "10.8.0.1", 7
BACKEND: Final = "192.0.2.1", 4000
PROXY, NGINX = "proxy.py, uvloop", "socket, nginx stream"
CLAIMING: Final = "bursts(), with claims"
BATCHING: Final = "socket, recvmmsg"
LOOPS: Final[Mapping[str, Callable[[Any], None]]] = {"asyncio": asyncio.run, "uvloop": uvloop.run}

SO_RCVBUFFORCE, MSG_WAITFORONE = 33, 0x10000
RECEIVE_BUFFER: Final = 1 << 20  # The kernel charges a page for each datagram of a burst.
BATCH, SLOT_LEN = 256, 1536  # The batch is as large as a burst of `UdpSocket`.
# The sizes of struct mmsghdr, iovec and sockaddr_in on a 64-bit machine.
HEADER_LEN, VECTOR_LEN, NAME_LEN = 64, 16, 16


class Echo(asyncio.DatagramProtocol):
    """An echo server, in the fastest form that asyncio has."""

    def connection_made(self, transport: Any) -> None:
        """Stores the transport's method."""
        self._send = transport.sendto

    def datagram_received(self, data: bytes, address: Any) -> None:
        """Returns the datagram."""
        self._send(data, address)


class Dns(Echo):
    """A DNS server that has one address for every name."""

    def datagram_received(self, data: bytes, address: Any) -> None:
        """Answers a query."""
        query = DNSRecord.parse(data)
        reply = query.reply()
        reply.add_answer(RR(query.q.qname, rdata=A(ADDRESS), ttl=60))
        self._send(reply.pack(), address)


async def protocol(application: str, api: str, ready: Path) -> None:
    """Serves on the loop's own transport if `api` is "socket", and otherwise on ours."""
    loop: Any = asyncio.get_running_loop()
    create = loop.create_datagram_endpoint if api == "socket" else xg.create_datagram_endpoint

    async def create_with_buffer(*arguments: Any, **options: Any) -> Any:
        transport, made = await create(*arguments, **options)
        sock = transport.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, RECEIVE_BUFFER)
        return transport, made

    loop.create_datagram_endpoint = create_with_buffer
    if application == "http3":
        write_certificate(ready.parent)
        await http3.main(ADDRESS, str(PORT), "1", str(ready.parent), str(ready))
    else:
        await create_with_buffer({"echo": Echo, "dns": Dns}[application], (ADDRESS, PORT))
        ready.touch()
        await asyncio.Event().wait()


async def datagrams(interface: str, ready: Path) -> None:
    """Echoes one datagram at a time."""
    async with xg.UdpSocket.open(interface, PORT) as server:
        ready.touch()
        async for datagram in server.datagrams():
            datagram.reply(datagram.payload)


async def bursts(interface: str, ready: Path) -> None:
    """Echoes bursts."""
    async with xg.UdpSocket.open(interface, PORT) as server:
        ready.touch()
        async for burst in server.bursts():
            server.reply(burst, [datagram.payload for datagram in burst])


def batching(ready: Path) -> None:
    """Echoes with blocking recvmmsg(2) and sendmmsg(2), and copies each payload into `bytes`."""
    server, libc = socket.socket(type=socket.SOCK_DGRAM), ctypes.CDLL(None)
    server.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, RECEIVE_BUFFER)
    server.bind((ADDRESS, PORT))
    lengths = HEADER_LEN, VECTOR_LEN, NAME_LEN, SLOT_LEN
    arrays = [ctypes.create_string_buffer(BATCH * length) for length in lengths]
    _, vectors_at, names_at, slots_at = map(ctypes.addressof, arrays)
    headers, vectors, _, slots = (memoryview(array).cast("B").cast("Q") for array in arrays)
    slots, starts = slots.cast("B"), range(0, BATCH * SLOT_LEN, SLOT_LEN)
    for i, start in enumerate(starts):
        headers[8 * i], headers[8 * i + 1] = names_at + NAME_LEN * i, NAME_LEN
        headers[8 * i + 2], headers[8 * i + 3] = vectors_at + VECTOR_LEN * i, 1
        vectors[2 * i], vectors[2 * i + 1] = slots_at + start, SLOT_LEN
    received_lens, reply_lens = headers[7::8], vectors[1::2]
    empty_vectors = memoryview(vectors.tobytes()).cast("Q")
    ready.touch()
    while True:
        count = max(0, libc.recvmmsg(server.fileno(), arrays[0], BATCH, MSG_WAITFORONE, None))
        places = zip(starts, received_lens[:count], strict=False)
        for i, payload in enumerate([slots[at : at + n].tobytes() for at, n in places]):
            reply_lens[i] = n = len(payload)
            slots[i * SLOT_LEN : i * SLOT_LEN + n] = payload
        libc.sendmmsg(server.fileno(), arrays[0], count, 0)
        vectors[:] = empty_vectors


def claiming(node: xg.Node, interface: str, ready: Path) -> None:
    """Echoes bursts, and claims the session of each datagram. The sessions are made once."""
    session_of = cache(partial(xg.Session.udp, service=(ADDRESS, PORT)))
    with xg.UdpSocket.open(interface, PORT) as server:
        ready.touch()
        for burst in server.bursts():
            for datagram in burst:
                node.claim(session_of(datagram.sender))
            server.reply(burst, [datagram.payload for datagram in burst])


def nginx(ready: Path) -> None:
    """Relays with one process of nginx, whose pid file is `ready`."""
    ready.with_suffix(".conf").write_text(
        "load_module /usr/lib/nginx/modules/ngx_stream_module.so;"
        f"daemon off; master_process off; pid {ready}; error_log stderr;"
        "events { worker_connections 2048; multi_accept on; }"
        f"stream {{ server {{ listen {ADDRESS}:{PORT} udp rcvbuf=1m;"
        f"proxy_pass {BACKEND[0]}:{BACKEND[1]}; }} }}"
    )
    subprocess.run(["nginx", "-e", "stderr", "-c", ready.with_suffix(".conf")], check=True)


def main(application: str, name: str, interface: str, ready: str) -> None:
    """Serves until the process is killed."""
    config = Path(ready).with_suffix(".toml")
    if name == PROXY:
        sys.argv[1:] = str(config), f"{ADDRESS}:{PORT}", f"{BACKEND[0]}:{BACKEND[1]}"
        on_ready = {"print": lambda *_, **__: Path(ready).touch()}
        runpy.run_path(str(ROOT / "examples/proxy.py"), on_ready, "__main__")
        return
    with xg.Node(config) if config.exists() else nullcontext() as node:
        if node:
            node.wait_synced()
        if node and name == CLAIMING:
            claiming(node, interface, Path(ready))
        else:
            _serve(application, name, interface, ready)


def _serve(application: str, name: str, interface: str, ready: str) -> None:
    api, loop = name.split(", ")
    if name == NGINX:
        nginx(Path(ready))
    elif name == BATCHING:
        batching(Path(ready))
    elif serve := {"bursts()": bursts, "datagrams()": datagrams}.get(api):
        LOOPS[loop](serve(interface, Path(ready)))
    else:
        LOOPS[loop](protocol(application, api, Path(ready)))


if __name__ == "__main__":
    main(*sys.argv[1:])
