# SPDX-License-Identifier: BSD-2-Clause
"""The UDP clients of a situation, which send single-datagram requests or use QUIC."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from tests.box.quic_client import NoReplyError, QuicClient, dialer
from tests.box.situations.traffic.clients import RETRY_S, Client, EndedError
from tests.box.situations.traffic.servers import HTTP3_PORT
from tests.box.sockets import FAMILIES, VIPS

QUIC_PORT: Final = 4433
REQUEST_BYTES: Final = 100
RETRANSMIT_S: Final = 1.0
"""A request without a reply is retransmitted after this time, as a DNS resolver does."""


class DatagramClient(Client):
    """Sends each request as one datagram, always from the same port.

    The session counts as broken when a different host replies, as a VPN session would be.
    """

    def _open(self) -> Any:
        self._socket = socket.socket(FAMILIES[self._group.family], socket.SOCK_DGRAM)
        self._socket.bind(("", self._next_port()))
        self._socket.connect((VIPS[self._group.family], self._group.vip_port))
        return self._socket

    def _exchange(self, connection: Any) -> None:
        answer = None
        while answer is None:
            if self._clock.left_s <= 0:
                raise TimeoutError
            with suppress(TimeoutError, ConnectionRefusedError):
                answer = self._request(connection, b"?")
        self._clock.served()
        host = int(answer.partition(b"X-Host: ")[2].split()[0])
        self.outcome.broken += self._owner not in (None, host)
        self._found_owner(host)

    def _request(self, connection: Any, data: bytes) -> bytes:
        connection.settimeout(min(RETRANSMIT_S, self._left_s()))
        connection.send(data)
        try:
            return connection.recv(2048)
        except ConnectionRefusedError:
            time.sleep(RETRY_S)
            raise


class OneShotClient(DatagramClient):
    """Sends random bytes from a new port each time. A lost request counts as a reset."""

    def _exchange(self, connection: Any) -> None:
        try:
            self._request(connection, os.urandom(REQUEST_BYTES))
        except (TimeoutError, ConnectionRefusedError):
            raise ConnectionResetError from None
        self._clock.served()
        self._drop()


class QuicRequester(Client):
    """Sends repeated requests on one QUIC connection."""

    def _open(self) -> Any:
        port = HTTP3_PORT if self._group.is_http3 else QUIC_PORT
        vip = VIPS[self._group.family]
        self._socket = QuicClient(dialer(self.space, vip, port, self._next_port))
        self._socket.is_greased = self._group.is_greased
        self._owner = None
        self._with_socket_errors(lambda: self._socket.connect(self._left_s()))
        return self._socket

    def _with_socket_errors(self, act: Callable[[], Any]) -> Any:
        """Calls `act`, and converts the QUIC client's errors to those that a socket raises."""
        try:
            return act()
        except NoReplyError as error:
            has_ended = self._socket.is_refused or self._socket.ended
            raise (EndedError if has_ended else TimeoutError) from error

    def _exchange(self, connection: Any) -> None:
        if self._owner and self._group.habit in ("rotates", "migrates"):
            connection.quic.change_connection_id()
        if self._owner and self._group.habit in ("roams", "migrates"):
            connection.rebind()
        self._found_owner(self._with_socket_errors(lambda: connection.ask(self._left_s())))
        self._clock.served()
