# SPDX-License-Identifier: BSD-2-Clause
"""Drives HTTP/3 connections with blocking calls: one alone, or a group that may share sockets."""

from __future__ import annotations

import os
import select
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from pyxdp_gossip.popbox.http3.connection import Connection, Response
from pyxdp_gossip.popbox.namespaces import call_inside
from tests.waiting import WAIT_TIMEOUT_S

LONG_HEADER, FIXED_BIT = 0x80, 0x40
BODY_BYTES: Final = 3000  # A request and its echo each take several datagrams.
PARALLEL_OPENS: Final = 20  # More handshakes at once could overflow a server's socket buffer.
# A waiting connection of a group sends a PING this often, so that no backoff delays its recovery.
PING_S: Final = 0.5

Dial = Callable[[], socket.socket]
"""Returns a new socket that is connected to the server."""


class NoReplyError(Exception):
    """No reply arrived in time, or the connection has ended."""


def dialer(space: str, vip: str, port: int, next_port: Callable[[], int] = int) -> Dial:
    """Returns the `Dial` of a namespace. If `next_port` returns 0, the kernel chooses the port."""

    def dial() -> socket.socket:
        family = socket.AF_INET6 if ":" in vip else socket.AF_INET
        made = call_inside(space, socket.socket, family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        made.bind(("", next_port()))
        made.connect((vip, port))
        return made

    return dial


class QuicClient(Connection):
    """One connection, whose socket can be replaced.

    Attributes:
        is_greased: Whether it clears the fixed bit of short headers, as RFC 9287 allows.
        silent_until: The time before which its timers do not run.
        response: The response to its last request.
        host: The host that sent its first response, or 0.
    """

    def __init__(self, dial: Dial) -> None:
        self._dial = dial
        self.is_greased = False
        self.silent_until = self.sent_at = 0.0
        self.response = Response(is_complete=True)
        self.host = 0
        super().__init__(dial())

    def receive(self, data: bytes) -> None:
        super().receive(data)
        self.host = self.host or self.response.host

    def close(self) -> None:
        self.socket.close()

    def rebind(self) -> None:
        """Moves to a new source port, as after a NAT rebinding."""
        self.socket.close()
        self.socket = self._dial()

    def change_id(self) -> None:
        before = self.quic._peer_cid.cid
        self.quic.change_connection_id()
        assert self.quic._peer_cid.cid != before, "the server has issued no spare id"

    def connect(self, timeout_s: float = WAIT_TIMEOUT_S) -> None:
        """Completes the handshake."""
        self._wait(lambda: self.is_connected, timeout_s)

    def send_request(self, body: bytes = b"") -> None:
        self.response = self.request(b"/", body)

    def ask(self, timeout_s: float = WAIT_TIMEOUT_S) -> int:
        """Sends a request, checks every byte of the echo, and returns the host that replied."""
        self.send_request(body := os.urandom(BODY_BYTES))
        self._wait(lambda: self.response.is_complete, timeout_s)
        assert self.response.body == body
        return self.response.host

    def _wait(self, done: Callable[[], bool], timeout_s: float) -> None:
        run([self], timeout_s, lambda: done() or self.is_refused or bool(self.ended))
        if not done():
            raise NoReplyError(self.ended)

    def _send(self, data: bytes) -> None:
        self.sent_at = time.monotonic()
        if self.is_greased and not data[0] & LONG_HEADER:
            data = bytes([data[0] & ~FIXED_BIT]) + data[1:]
        super()._send(data)


def run(clients: Sequence[QuicClient], seconds: float, until: Callable[[], bool] = bool) -> None:
    """Receives datagrams and handles timers for a time, or until a condition holds."""
    poller, by_socket = select.poll(), defaultdict(list)
    for client in clients:
        poller.register(client.socket, select.POLLIN)
        by_socket[client.socket.fileno()].append(client)
    deadline = time.monotonic() + seconds
    while (now := time.monotonic()) < deadline and not until():
        timers = (
            max(client.quic.get_timer() or deadline, client.silent_until) for client in clients
        )
        for number, _ in poller.poll(1000 * max(0.001, min((deadline, *timers)) - now)):
            if data := by_socket[number][0].read():
                for client in by_socket[number]:
                    client.receive(data)
                    client.flush()
        for client in clients:
            if (now := time.monotonic()) >= client.silent_until:
                client.handle_timer(now)


class QuicGroup:
    """Connections that outlast a stall. They make progress only inside the group's methods."""

    def __init__(self, dial: Dial, patience_s: float) -> None:
        self._dial = dial
        self._patience_s = patience_s
        self._members: list[QuicClient] = []

    def open(self, count: int) -> list[QuicClient]:
        """Opens connections from new sockets, and completes one request on each."""
        opened = self._open([self._dial] * count)
        assert all(client.host for client in opened)
        return opened

    def open_beside(self, others: Sequence[QuicClient]) -> list[QuicClient]:
        """Opens a second connection from each one's socket, and tries one request on it."""
        return self._open([lambda other=other: other.socket for other in others])

    def _open(self, dials: Sequence[Dial]) -> list[QuicClient]:
        known = len(self._members)
        for first in range(0, len(dials), PARALLEL_OPENS):
            batch = [QuicClient(dial) for dial in dials[first : first + PARALLEL_OPENS]]
            self._members += batch
            self.unanswered(batch)
        return self._members[known:]

    def unanswered(self, clients: Iterable[QuicClient], patience_s: float = 0) -> list[QuicClient]:
        """Sends a request on each connection, and returns those without a response in time."""
        asked = list(clients)
        for client in asked:
            client.send_request()
        self.run(patience_s or self._patience_s, lambda: not _waiting(asked))
        return _waiting(asked)

    def run(self, seconds: float, until: Callable[[], bool] = bool) -> None:
        """Works like the function `run`, for all connections."""
        deadline = time.monotonic() + seconds
        while (now := time.monotonic()) < deadline and not until():
            for client in _waiting(self._members):
                if now >= max(client.silent_until, client.sent_at + PING_S):
                    client.quic.send_ping(uid=0)
                    client.flush()
            run(self._members, min(PING_S / 4, deadline - now), until)


def _waiting(clients: Iterable[QuicClient]) -> list[QuicClient]:
    return [client for client in clients if not client.response.is_complete]
