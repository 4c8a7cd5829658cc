# SPDX-License-Identifier: BSD-2-Clause
"""Runs HTTP/3 clients in the test's own process.

Unlike those of `popbox.http3`, these connections can share a socket, and they outlast a stall, so
that a scene can count the ones that recover.
"""

from __future__ import annotations

import selectors
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from aioquic.h3.connection import H3Connection
from aioquic.h3.events import HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection

from pyxdp_gossip.popbox.http3.crowd import ALPN, HOST_HEADER
from tests.box.http3.servers import NAME
from tests.box.udp.pop import DATAGRAM_MAX, PATIENCE_S, Pop

REQUEST: Final = [
    (b":method", b"GET"), (b":scheme", b"https"), (b":authority", NAME.encode()), (b":path", b"/"),
]  # fmt: skip
IDLE_TIMEOUT_S: Final = 600.0
PARALLEL_OPENS: Final = 20  # More handshakes at once could overflow a server's socket buffer.
TURN_S: Final = 0.005
# A waiting connection sends a PING this often, so QUIC's backoff does not delay its recovery.
PING_S: Final = 0.5


class Connection:
    """One HTTP/3 connection. Like any client, it ignores stateless resets with a foreign key."""

    def __init__(self, client: socket.socket) -> None:
        self.socket = client
        self.host = 0
        self.open_streams: set[int] = set()
        self.silent_until = 0.0
        """The connection sends nothing before this time, unless it receives a datagram."""
        self._peer = client.getpeername()
        self._sent_at = 0.0
        configuration = QuicConfiguration(
            alpn_protocols=[ALPN],
            server_name=NAME,
            verify_mode=ssl.CERT_NONE,
            idle_timeout=IDLE_TIMEOUT_S,
        )
        self._quic = QuicConnection(configuration=configuration)
        self._quic.connect(self._peer, now=time.monotonic())
        self._http = H3Connection(self._quic)

    def request(self) -> None:
        stream = self._quic.get_next_available_stream_id()
        self.open_streams.add(stream)
        self._http.send_headers(stream, REQUEST, end_stream=True)
        self._send()

    def change_id(self) -> None:
        before = self._quic._peer_cid.cid
        self._quic.change_connection_id()
        assert self._quic._peer_cid.cid != before, "the server has issued no spare id"

    def receive(self, data: bytes) -> None:
        """Handles a datagram. aioquic drops it if it has the id of another connection."""
        self._quic.receive_datagram(data, self._peer, now=time.monotonic())
        while (event := self._quic.next_event()) is not None:
            for one in self._http.handle_event(event):
                if isinstance(one, HeadersReceived):
                    self.host = int(dict(one.headers)[HOST_HEADER])
                    self.open_streams.discard(one.stream_id)
        self._send()

    def handle_timers(self, now: float) -> None:
        if now < self.silent_until:
            return
        if self.open_streams and now >= self._sent_at + PING_S:
            self._quic.send_ping(uid=0)
            self._send()
        if (timer := self._quic.get_timer()) is not None and now >= timer:
            self._quic.handle_timer(now=now)
            self._send()

    def _send(self) -> None:
        for data, _ in self._quic.datagrams_to_send(now=time.monotonic()):
            self._sent_at = time.monotonic()
            with suppress(OSError):  # QUIC treats the unsent datagram as lost.
                self.socket.send(data)


class Clients:
    """All connections of a play to one port. They make progress only inside `run`."""

    def __init__(self, pop: Pop, port: int) -> None:
        self._pop = pop
        self._port = port
        self._selector = pop.stack.enter_context(selectors.DefaultSelector())
        self._connections: list[Connection] = []

    def _new_socket(self) -> socket.socket:
        client = self._pop.connect(self._port)
        self._selector.register(client, selectors.EVENT_READ)
        return client

    def open(self, count: int) -> list[Connection]:
        """Opens connections from new sockets, and completes one request on each."""
        opened = self.open_on([self._new_socket() for _ in range(count)])
        assert all(one.host for one in opened)
        return opened

    def open_on(self, sockets: Sequence[socket.socket]) -> list[Connection]:
        """Opens a connection from each socket. Its `host` stays 0 if it gets no response."""
        opened: list[Connection] = []
        for first in range(0, len(sockets), PARALLEL_OPENS):
            batch = [Connection(one) for one in sockets[first : first + PARALLEL_OPENS]]
            self._connections += batch
            self.unanswered(batch)
            opened += batch
        return opened

    def rebind(self, connection: Connection) -> None:
        """Moves a connection to a new source port, as a NAT does."""
        self._selector.unregister(connection.socket)
        connection.socket.close()
        connection.socket = self._new_socket()

    def unanswered(
        self, connections: Iterable[Connection], patience_s: float = PATIENCE_S
    ) -> list[Connection]:
        """Sends a request on each connection, and returns those without a response in time."""
        asked = list(connections)
        for one in asked:
            one.request()
        self.run(patience_s, until=lambda: not any(one.open_streams for one in asked))
        return [one for one in asked if one.open_streams]

    def run(self, seconds: float, until: Callable[[], bool] = bool) -> None:
        """Receives datagrams and handles timers for a time, or until a condition holds."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline and not until():
            for key, _ in self._selector.select(TURN_S):
                self._receive(key.fileobj)
            for one in self._connections:
                one.handle_timers(time.monotonic())

    def _receive(self, client: socket.socket) -> None:
        with suppress(OSError):  # The socket reports an ICMP error, which QUIC ignores.
            data = client.recv(DATAGRAM_MAX)
            for one in self._connections:
                if one.socket is client:
                    one.receive(data)
