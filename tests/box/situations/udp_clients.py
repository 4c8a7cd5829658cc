# SPDX-License-Identifier: BSD-2-Clause
"""Clients of a situation that speak UDP: single questions, and QUIC."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any, Final

from pyxdp_gossip.popbox import names
from tests.box.quic_client import QuicClient, SilenceError
from tests.box.situations.clients import VIPS, Client, EndedError

QUIC_PORT: Final = 4433
AGAIN_S: Final = 1.0
"""A question without an answer is sent again after so long, as a resolver does."""


class DatagramClient(Client):
    """Asks in one datagram, from the same port each time."""

    def _open(self) -> Any:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.connect((VIPS[4], names.VIP_PORT))
        return self._socket

    def _exchange(self, connection: Any) -> None:
        while True:
            connection.settimeout(min(AGAIN_S, self._left_s()))
            connection.send(b"?")
            try:
                connection.recv(2048)
            except TimeoutError:
                if self._clock.left_s <= 0:
                    raise
            else:
                self._clock.served()
                return


class Here:
    """Stands for the box where the client is in its namespace already."""

    def __init__(self, space: str) -> None:
        self._space = space

    def client_namespace(self, client: int) -> str:
        return self._space


class QuicAsker(Client):
    """Asks again and again on one QUIC connection; one that roams has another port each time."""

    def _open(self) -> Any:
        self._socket = QuicClient(Here(self.space), VIPS[4], QUIC_PORT, next_port=self._next_port)
        self._tried(self._socket.connect)
        return self._socket

    @staticmethod
    def _tried(act: Callable[[], Any]) -> Any:
        """In the words of a socket."""
        try:
            return act()
        except SilenceError as error:
            if isinstance(error.__cause__, ConnectionRefusedError):
                raise EndedError from error
            raise TimeoutError from error
        except AssertionError as error:  # the host ended the connection
            raise EndedError from error

    def _exchange(self, connection: Any) -> None:
        if self._group.habit == "roams":
            connection.rebind()
        self._owner = self._tried(lambda: connection.ask(self._left_s()))
        self._clock.served()
