# SPDX-License-Identifier: BSD-2-Clause
"""A real QUIC server for one host of a box: answers each line with its host's id and the line.

Its connection ids are those of the host's configuration. aioquic draws ids by os.urandom, so here
the module's `os` draws those of an id's length by `quic_lb`, with fresh random nonces.

Usage: python -m tests.box.quic_server CONFIG VIP PORT READY_FILE
"""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any

from aioquic.asyncio import serve
from aioquic.asyncio.server import QuicServer
from aioquic.quic import connection as quic_connection
from aioquic.quic.configuration import QuicConfiguration

from pyxdp_gossip.config.config import Config
from pyxdp_gossip.popbox.certificate import write_certificate

ALPN = "lines"
LONG_HEADER, FIXED_BIT = 0x80, 0x40


def accept_greased_packets(server: QuicServer) -> None:
    """aioquic lacks RFC 9287, so the test's client clears the bit after it has sealed a packet."""
    receive = server.datagram_received
    server.datagram_received = lambda data, address: receive(
        bytes([data[0] | FIXED_BIT]) + data[1:], address
    )


def draw_ids_by(config: Config) -> int:
    """Makes aioquic's connection ids name this host; their length."""
    layout, host = config.quic[0], config.host.id

    def urandom(size: int) -> bytes:
        if size == layout.length:
            return layout.encode(host, os.urandom(layout.nonce_length))
        return os.urandom(size)

    quic_connection.os = SimpleNamespace(urandom=urandom)  # type: ignore[attr-defined]
    return layout.length


async def answer(host: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while line := await reader.readline():
        writer.write(b"%d %s" % (host, line))


async def main(path: str, vip: str, port: str, ready: str) -> None:
    config = Config.load(path)
    configuration = QuicConfiguration(
        is_client=False, alpn_protocols=[ALPN], connection_id_length=draw_ids_by(config)
    )
    with TemporaryDirectory() as folder:
        configuration.load_cert_chain(*write_certificate(Path(folder)))
    tasks: set[Any] = set()

    def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.add(asyncio.ensure_future(answer(config.host.id, reader, writer)))

    server = await serve(vip, int(port), configuration=configuration, stream_handler=handle)
    accept_greased_packets(server)
    Path(ready).touch()
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
