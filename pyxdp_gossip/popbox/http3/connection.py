# SPDX-License-Identifier: BSD-2-Clause
"""Implements one HTTP/3 client connection on aioquic. The caller has the socket and the loop."""

from __future__ import annotations

import socket
import ssl
import time
from dataclasses import dataclass
from typing import Final

from aioquic.h3.connection import H3Connection
from aioquic.h3.events import DataReceived, H3Event, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import ConnectionTerminated, HandshakeCompleted

from pyxdp_gossip.popbox.http3.crowd import ALPN, HOST_HEADER, IDLE_TIMEOUT_S, Plan

DATAGRAM_MAX: Final = 65535
# The minimum size of a stateless reset, whose last 16 bytes are its token (RFC 9000 section 10.3).
RESET_MIN: Final = 21
TOKEN_BYTES: Final = 16
DEFAULTS: Final = Plan()
X25519MLKEM768: Final = 0x11EC  # The key share of this TLS group has 1,216 bytes.


class _ShortHelloConnection(QuicConnection):
    """Offers no post-quantum key exchange, for which aioquic has no setting."""

    def _initialize(self, peer_cid: bytes) -> None:
        super()._initialize(peer_cid)
        groups = self.tls._supported_groups
        groups[:] = [group for group in groups if group != X25519MLKEM768]


@dataclass(slots=True)
class Response:
    """The response to one request. `host` is 0 until a header has named it."""

    host: int = 0
    body: bytes = b""
    is_complete: bool = False


class Connection:
    """A connection that sends its first flight at once.

    Args:
        name: The server name, as in the server's certificate.
        datagram: The largest UDP payload, in bytes.
        short_hello: Whether the ClientHello must fit into one datagram.

    Attributes:
        socket: A connected, non-blocking UDP socket. It may be shared or replaced.
        ended: The reason why the server has ended the connection, or "".
        is_refused: Whether an ICMP error has reported that the server's port is closed.
    """

    def __init__(
        self,
        udp: socket.socket,
        name: str = DEFAULTS.name,
        datagram: int = DEFAULTS.datagram,
        short_hello: bool = False,
    ) -> None:
        configuration = QuicConfiguration(
            alpn_protocols=[ALPN],
            server_name=name,
            verify_mode=ssl.CERT_NONE,
            idle_timeout=IDLE_TIMEOUT_S,
            max_datagram_size=datagram,
        )
        self.socket = udp
        kind = _ShortHelloConnection if short_hello else QuicConnection
        self.quic = kind(configuration=configuration)
        self.ended = ""
        self.is_refused = self.is_connected = False
        self._name = name.encode()
        self._peer = udp.getpeername()
        self._pending: dict[int, Response] = {}
        self.quic.connect(self._peer, now=time.monotonic())
        self._http = H3Connection(self.quic)
        self.flush()

    def request(self, path: bytes, body: bytes = b"") -> Response:
        """Sends a request, and returns the response that later datagrams will complete."""
        stream = self.quic.get_next_available_stream_id()
        headers = [
            (b":method", b"POST" if body else b"GET"), (b":scheme", b"https"),
            (b":authority", self._name), (b":path", path),
        ]  # fmt: skip
        self._http.send_headers(stream, headers, end_stream=not body)
        if body:
            self._http.send_data(stream, body, end_stream=True)
        response = self._pending[stream] = Response()
        self.flush()
        return response

    def read(self) -> bytes:
        """Returns the socket's next datagram, or b"" if it has none or reports an ICMP error."""
        try:
            return self.socket.recv(DATAGRAM_MAX)
        except OSError as error:
            self.is_refused |= isinstance(error, ConnectionRefusedError)
            return b""

    def receive(self, data: bytes) -> None:
        """Handles a datagram. aioquic drops it if it has the id of another connection."""
        if self._is_reset(data):
            self.ended = "stateless reset"
            return
        self.quic.receive_datagram(data, self._peer, now=time.monotonic())
        self._handle_events()

    def handle_timer(self, now: float) -> None:
        """Retransmits or acknowledges if QUIC's timer is due."""
        if (timer := self.quic.get_timer()) is not None and now >= timer:
            self.quic.handle_timer(now=now)
            self._handle_events()
            self.flush()

    def flush(self) -> None:
        """Sends the datagrams that are ready."""
        for data, _ in self.quic.datagrams_to_send(now=time.monotonic()):
            self._send(data)

    def _send(self, data: bytes) -> None:
        try:
            self.socket.send(data)
        except OSError as error:  # QUIC treats the unsent datagram as lost.
            self.is_refused |= isinstance(error, ConnectionRefusedError)

    def _is_reset(self, data: bytes) -> bool:
        known = (self.quic._peer_cid, *self.quic._peer_cid_available)
        tokens = [
            connection_id.stateless_reset_token
            for connection_id in known
            if connection_id.stateless_reset_token
        ]
        return len(data) >= RESET_MIN and data[-TOKEN_BYTES:] in tokens

    def _handle_events(self) -> None:
        while (event := self.quic.next_event()) is not None:
            self.is_connected |= isinstance(event, HandshakeCompleted)
            if isinstance(event, ConnectionTerminated):
                self.ended = f"closed {event.error_code:#x} {event.reason_phrase}".strip()
            for http_event in self._http.handle_event(event):
                self._on_http_event(http_event)

    def _on_http_event(self, event: H3Event) -> None:
        if isinstance(event, HeadersReceived | DataReceived) and event.stream_id in self._pending:
            response = self._pending[event.stream_id]
            if isinstance(event, HeadersReceived):
                response.host = int(dict(event.headers).get(HOST_HEADER, response.host))
            else:
                response.body += event.data
            if event.stream_ended:
                self._pending.pop(event.stream_id).is_complete = True
