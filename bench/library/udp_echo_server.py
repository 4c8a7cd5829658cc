# SPDX-License-Identifier: BSD-2-Clause
"""Runs one of the echo servers of `udp_echo.py`. The arguments are its name and its loop."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final

import uvloop

import pyxdp_gossip as xg

DEVICE, ADDRESS, PORT = "xg0", "10.8.0.1", 7


class Echo(asyncio.DatagramProtocol):
    """An echo server on an ordinary socket, in the fastest form that asyncio has."""

    def connection_made(self, transport: Any) -> None:
        """Stores the transport's method."""
        self._send = transport.sendto

    def datagram_received(self, data: bytes, address: Any) -> None:
        """Returns the datagram."""
        self._send(data, address)


async def ordinary() -> None:
    """Serves on an ordinary socket."""
    await asyncio.get_running_loop().create_datagram_endpoint(Echo, (ADDRESS, PORT))
    print(flush=True)
    await asyncio.Event().wait()


async def datagrams() -> None:
    """Serves one datagram at a time."""
    async with xg.UdpSocket.open(DEVICE, PORT) as server:
        print(flush=True)
        async for datagram in server.datagrams():
            datagram.reply(datagram.payload)


async def bursts() -> None:
    """Serves bursts."""
    async with xg.UdpSocket.open(DEVICE, PORT) as server:
        print(flush=True)
        async for burst in server.bursts():
            server.reply(burst, [datagram.payload for datagram in burst])


LOOPS: Final[Mapping[str, Callable[[Any], None]]] = {"asyncio": asyncio.run, "uvloop": uvloop.run}
SERVERS: Final = {one.__name__: one for one in (ordinary, datagrams, bursts)}

if __name__ == "__main__":
    LOOPS[sys.argv[2]](SERVERS[sys.argv[1]]())
