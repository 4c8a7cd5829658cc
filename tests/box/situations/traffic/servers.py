# SPDX-License-Identifier: BSD-2-Clause
"""Two small servers for cases that nginx cannot provide.

The "late" server responds long after the client's FIN. The "datagrams" server replies to requests
that consist of a single UDP datagram.

Run as `python -m tests.box.situations.traffic.servers late|datagrams VIP HOST FILE READY_FILE`.
"""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.popbox import names

LATE_PORT: Final = 82
HTTP3_PORT: Final = 8443  # `xdp_servers.py` listens on this port.
RANDOM_PORT: Final = 443  # Random bytes are exchanged on the port where the agents expect QUIC.
LATE_S: Final = 4.0
"""The delay of a late response, long enough for the next hops to change while no packet flows."""


def response_of(host: str, body: bytes) -> bytes:
    """Returns the HTTP response that nginx would send on this host."""
    head = f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\nX-Host: {host}\r\n\r\n"
    return head.encode() + body


async def serve_late(vip: str, answer: bytes) -> None:
    """Responds on each connection `LATE_S` after the client's FIN."""

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        await asyncio.sleep(LATE_S)
        writer.write(answer)
        writer.close()

    await asyncio.start_server(handle, vip, LATE_PORT)


class Datagrams(asyncio.DatagramProtocol):
    """Replies to each datagram statelessly, with random bytes if `answer` is empty."""

    def __init__(self, answer: bytes) -> None:
        self._answer = answer

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, address: Any) -> None:
        self._transport.sendto(self._answer or os.urandom(len(data)), address)


async def serve_datagrams(vip: str, answer: bytes) -> None:
    loop = asyncio.get_running_loop()
    await loop.create_datagram_endpoint(lambda: Datagrams(answer), (vip, names.VIP_PORT))
    await loop.create_datagram_endpoint(lambda: Datagrams(b""), (vip, RANDOM_PORT))


SERVERS: Final = {"late": serve_late, "datagrams": serve_datagrams}


async def main(kind: str, vip: str, host: str, file: str, ready: str) -> None:
    """Serves until the process is killed."""
    await SERVERS[kind](vip, response_of(host, Path(file).read_bytes()))
    Path(ready).touch()
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
