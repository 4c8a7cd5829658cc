# SPDX-License-Identifier: BSD-2-Clause
"""Runs the box's HTTP/3 server for one host, with connection ids that name the host.

Its connection ids follow the QUIC-LB layout in the host's configuration. aioquic generates ids with
`os.urandom`, so this module replaces the `os` that aioquic sees. A request for as many bytes as an
id has then returns a QUIC-LB id with a fresh random nonce.

Usage: python -m tests.box.quic_server CONFIG VIP PORT READY_FILE
"""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

from aioquic.asyncio.server import QuicServer
from aioquic.quic import connection as quic_connection

from pyxdp_gossip.config.config import Config
from pyxdp_gossip.popbox.certificate import write_certificate
from pyxdp_gossip.popbox.http3.server import listen
from tests.box.quic_client import FIXED_BIT


def accept_greased_packets(server: QuicServer) -> None:
    """Sets QUIC's fixed bit in each received datagram, before aioquic decrypts it.

    aioquic does not support greasing that bit (RFC 9287). The test's client imitates greasing by
    clearing the bit after it has encrypted a packet, so the server must undo that change.
    """
    receive = server.datagram_received
    server.datagram_received = lambda data, address: receive(
        bytes([data[0] | FIXED_BIT]) + data[1:], address
    )


def use_quic_lb_ids(config: Config) -> int:
    """Makes aioquic encode this host's id in its connection ids, and returns their length."""
    layout, host = config.quic[0], config.host.id

    def urandom(size: int) -> bytes:
        if size == layout.length:
            return layout.encode(host, os.urandom(layout.nonce_length))
        return os.urandom(size)

    quic_connection.os = SimpleNamespace(urandom=urandom)  # type: ignore[attr-defined]
    return layout.length


async def main(path: str, vip: str, port: str, ready: str) -> None:
    config = Config.load(path)
    host, length = config.host.id, use_quic_lb_ids(config)
    with TemporaryDirectory() as folder:
        write_certificate(Path(folder))
        server = await listen(vip, int(port), host, Path(folder), connection_id_length=length)
    accept_greased_packets(server)
    Path(ready).touch()
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
