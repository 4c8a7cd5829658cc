# SPDX-License-Identifier: BSD-2-Clause
"""A blocking QUIC client for a box, which drives an aioquic connection without an event loop."""

from __future__ import annotations

import os
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any

from aioquic.h3.connection import H3_ALPN, H3Connection
from aioquic.h3.events import DataReceived
from aioquic.quic import events
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection

from pyxdp_gossip.popbox import Box
from tests.box.quic_server import ALPN, FIXED_BIT, LONG_HEADER
from tests.kernel.namespaces import call_inside
from tests.waiting import WAIT_TIMEOUT_S

DATAGRAM_MAX = 2048
# The length of a request line, chosen so that the line and its echo each take several datagrams.
LINE_BYTES = 3000
# On a slow machine, idle clients of a situation outlast aioquic's default of 60 s.
IDLE_TIMEOUT_S = 600


class NoReplyError(Exception):
    """No reply arrived in time, or the server's port was unreachable."""


class QuicClient:
    """One QUIC connection from a client of the box to the VIP. Its socket can be replaced.

    Args:
        vip: The IPv4 or IPv6 address of the service.
        client: The client in whose namespace the socket is created.
        next_port: Returns the port for each new socket, or 0 to let the kernel choose.
    """

    _alpn = ALPN

    def __init__(
        self, box: Box, vip: str, port: int, client: int = 1, next_port: Callable[[], int] = int
    ) -> None:
        self.is_greased = False
        """Whether the client clears the fixed bit of short headers, as RFC 9287 allows."""
        self._next_port = next_port
        self._space = box.client_namespace(client)
        self._peer = (vip, port)
        self._received = bytearray()
        self._connected = False
        configuration = QuicConfiguration(
            alpn_protocols=[self._alpn],
            server_name="pop",
            verify_mode=ssl.CERT_NONE,
            idle_timeout=IDLE_TIMEOUT_S,
        )
        self.quic = QuicConnection(configuration=configuration)
        self.socket = self._open()
        self._stream = 0

    def _open(self) -> socket.socket:
        family = socket.AF_INET6 if ":" in self._peer[0] else socket.AF_INET
        made = call_inside(self._space, socket.socket, family, socket.SOCK_DGRAM)
        made.bind(("", self._next_port()))
        made.connect(self._peer)
        return made

    def close(self) -> None:
        self.socket.close()

    def rebind(self) -> None:
        """Moves to a new source port, as after a NAT rebinding."""
        self.socket.close()
        self.socket = self._open()

    def begin(self) -> None:
        """Sends the first flight."""
        self.quic.connect(self._peer, now=time.monotonic())
        self._stream = self.quic.get_next_available_stream_id()
        self._send()

    def connect(self) -> None:
        """Performs the whole handshake."""
        self.begin()
        self.finish()

    def finish(self) -> None:
        """Completes the handshake that `begin` started."""
        self._run_until(lambda: self._connected)

    def receive_one(self) -> None:
        """Receives one datagram, and sends nothing in reply."""
        self.socket.settimeout(WAIT_TIMEOUT_S)
        self.quic.receive_datagram(self.socket.recv(DATAGRAM_MAX), self._peer, now=time.monotonic())

    def ask(self, timeout_s: float = WAIT_TIMEOUT_S) -> int:
        """Sends a line, checks every byte of the echo, and returns the host that replied."""
        line = os.urandom(LINE_BYTES // 2).hex().encode() + b"\n"
        self._send_line(line)
        self._run_until(lambda: self._received.endswith(b"\n"), timeout_s)
        host, _, echoed = bytes(self._received).partition(b" ")
        self._received.clear()
        assert echoed == line
        return int(host)

    def discard_late_reply(self) -> None:
        """Waits for the late reply to a request that timed out, and discards it."""
        self._run_until(lambda: self._received.endswith(b"\n"))
        self._received.clear()

    def _send_line(self, line: bytes) -> None:
        self.quic.send_stream_data(self._stream, line)

    def _on_stream_data(self, event: events.StreamDataReceived) -> None:
        self._received += event.data

    def _send(self) -> None:
        for data, _ in self.quic.datagrams_to_send(now=time.monotonic()):
            if self.is_greased and not data[0] & LONG_HEADER:
                self.socket.send(bytes([data[0] & ~FIXED_BIT]) + data[1:])
            else:
                self.socket.send(data)

    def _run_until(self, done: Callable[[], bool], timeout_s: float = WAIT_TIMEOUT_S) -> None:
        deadline = time.monotonic() + timeout_s
        while True:
            self._send()
            self._handle_events()
            if done():
                return
            now = time.monotonic()
            if now >= deadline:
                raise NoReplyError
            timer = self.quic.get_timer()
            self.socket.settimeout(max(0.001, min(deadline, timer or deadline) - now))
            try:
                data = self.socket.recv(DATAGRAM_MAX)
            except TimeoutError:
                self.quic.handle_timer(now=time.monotonic())
                continue
            except ConnectionRefusedError as error:
                raise NoReplyError from error
            self.quic.receive_datagram(data, self._peer, now=time.monotonic())

    def _handle_events(self) -> None:
        while (event := self.quic.next_event()) is not None:
            if isinstance(event, events.HandshakeCompleted):
                self._connected = True
            elif isinstance(event, events.StreamDataReceived):
                self._on_stream_data(event)
            elif isinstance(event, events.ConnectionTerminated):
                raise AssertionError(f"the connection ended: {event}")


class Http3Client(QuicClient):
    """Sends each line as the body of an HTTP/3 request."""

    _alpn = H3_ALPN[0]

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._http = H3Connection(self.quic)

    def _send_line(self, line: bytes) -> None:
        stream = self.quic.get_next_available_stream_id()
        target = [(b":scheme", b"https"), (b":authority", b"pop"), (b":path", b"/")]
        self._http.send_headers(stream, [(b":method", b"POST"), *target])
        self._http.send_data(stream, line, end_stream=True)

    def _on_stream_data(self, event: events.StreamDataReceived) -> None:
        for part in self._http.handle_event(event):
            if isinstance(part, DataReceived):
                self._received += part.data
