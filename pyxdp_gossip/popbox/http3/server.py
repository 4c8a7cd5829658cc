# SPDX-License-Identifier: BSD-2-Clause
"""Runs an HTTP/3 server that responds with its host's id, and is independent of pyxdp-gossip.

Run it as `python -m pyxdp_gossip.popbox.http3.server VIP PORT HOST FOLDER READY_FILE`, where FOLDER
contains the certificate and its key.
"""

from __future__ import annotations

import asyncio
import sys
from collections import defaultdict
from functools import partial
from pathlib import Path
from typing import Any

from aioquic.asyncio.protocol import QuicConnectionProtocol
from aioquic.asyncio.server import QuicServer, serve
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import DataReceived, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.events import ProtocolNegotiated, QuicEvent

from pyxdp_gossip.popbox.http3.crowd import ALPN, HOST_HEADER, IDLE_TIMEOUT_S


class Echo(QuicConnectionProtocol):
    """Responds to each request with the host's id in a header, and with the request's body."""

    def __init__(self, host: int, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._headers = [(b":status", b"200"), (HOST_HEADER, b"%d" % host)]
        self._http: H3Connection | None = None
        self._bodies: dict[int, bytes] = defaultdict(bytes)

    def quic_event_received(self, event: QuicEvent) -> None:
        if isinstance(event, ProtocolNegotiated):
            self._http = H3Connection(self._quic)
        if self._http is None:
            return
        for http_event in self._http.handle_event(event):
            if isinstance(http_event, DataReceived):
                self._bodies[http_event.stream_id] += http_event.data
            if isinstance(http_event, HeadersReceived | DataReceived) and http_event.stream_ended:
                body = self._bodies.pop(http_event.stream_id, b"")
                self._http.send_headers(http_event.stream_id, self._headers)
                self._http.send_data(http_event.stream_id, body, end_stream=True)


async def listen(vip: str, port: int, host: int, folder: Path, **options: Any) -> QuicServer:
    """Starts a server. `options` are those of aioquic's `QuicConfiguration`."""
    configuration = QuicConfiguration(
        is_client=False, alpn_protocols=[ALPN], idle_timeout=IDLE_TIMEOUT_S, **options
    )
    configuration.load_cert_chain(folder / "tls.pem", folder / "tls.key")
    return await serve(vip, port, configuration=configuration, create_protocol=partial(Echo, host))


async def main(vip: str, port: str, host: str, folder: str, ready: str) -> None:
    """Serves requests until the process is killed."""
    await listen(vip, int(port), int(host), Path(folder))
    Path(ready).touch()
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
