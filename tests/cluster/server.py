# SPDX-License-Identifier: BSD-2-Clause
"""The ingress pod of the tests. Its TCP, UDP and HTTP/3 responses identify the pod.

After a stop signal it keeps serving for DRAIN_S, and then until its TCP connections have closed,
as an ingress controller does.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import zlib
from pathlib import Path
from typing import Any

from pyxdp_gossip.popbox.http3 import server as http3

DRAIN_S = 10
NAME = os.uname().nodename
connections: set[asyncio.StreamWriter] = set()


async def answer_lines(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while await reader.readline():
            connections.add(writer)
            writer.write(f"{NAME}\n".encode())
    connections.discard(writer)


def exit_when_idle() -> None:
    if not connections:
        os._exit(0)
    asyncio.get_running_loop().call_later(0.1, exit_when_idle)


class Datagrams(asyncio.DatagramProtocol):
    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, address: Any) -> None:
        self._transport.sendto(NAME.encode(), address)


async def main(certificates: str) -> None:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGHUP):
        loop.add_signal_handler(number, loop.call_later, DRAIN_S, exit_when_idle)
    await loop.create_datagram_endpoint(Datagrams, ("0.0.0.0", 5000))
    await http3.listen("0.0.0.0", 443, zlib.crc32(NAME.encode()), Path(certificates))
    server = await asyncio.start_server(answer_lines, "0.0.0.0", 80, backlog=512)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
