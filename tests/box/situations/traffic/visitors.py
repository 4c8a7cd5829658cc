# SPDX-License-Identifier: BSD-2-Clause
"""Defines the clients that an event connects all at once, and that check the HTTP status."""

from __future__ import annotations

import asyncio
import socket
import time
from collections import Counter
from collections.abc import Sequence
from http.client import parse_headers
from io import BytesIO
from typing import Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.situations.runner.measured import LIMIT_S, Outcome
from tests.box.sockets import FAMILIES, VIPS

PATH: Final = "/one-segment"
"""The page that visitors request. No other client does, so a host may fail for visitors alone."""
REQUEST: Final = f"HEAD {PATH} HTTP/1.1\r\nHost: vip\r\n\r\n".encode()
SERVED: Final = "200"
HEAD_BYTES_MAX: Final = 4096


class Visitor:
    """One connection. The constructor sends the SYN, and does not wait for the reply.

    Attributes:
        result: The HTTP status of the last response, or the name of the error.
        host: The host that sent the last response.
    """

    def __init__(self, group: str, source: tuple[str, int], vip_port: int, family: int) -> None:
        self.outcome = Outcome(group)
        self.result = ""
        self.host: int | None = None
        self.socket = socket.socket(FAMILIES[family], socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(source)
        self.socket.connect_ex((VIPS[family], vip_port))

    async def request(self) -> None:
        """Sends a request and records the result, unless the connection has already failed."""
        outcome, began = self.outcome, time.monotonic()
        if not outcome.has_survived:
            return
        try:
            self.result = await asyncio.wait_for(self._exchange(), LIMIT_S)
        except TimeoutError:
            self.result = "timed out"
            outcome.gave_up += 1
        except OSError as error:
            self.result = type(error).__name__
        outcome.answers += self.result == SERVED
        outcome.broken += self.result != SERVED and not outcome.gave_up
        waited_s = min(time.monotonic() - began, LIMIT_S)
        outcome.served_s = outcome.notified_s = max(outcome.served_s, waited_s)

    async def _exchange(self) -> str:
        loop = asyncio.get_running_loop()
        await loop.sock_sendall(self.socket, REQUEST)
        head = b""
        while not head.endswith(b"\r\n\r\n"):  # After a loss of carrier, segments may be tiny.
            if not (part := await loop.sock_recv(self.socket, HEAD_BYTES_MAX)):
                return "closed"
            head += part
        status, _, fields = head.partition(b"\r\n")
        self.host = int(parse_headers(BytesIO(fields))["X-Host"])
        return status.split()[1].decode()


class Visitors:
    """A group of visitors in a client's namespace, one for each source port."""

    def __init__(
        self,
        name: str,
        space: str,
        ports: Sequence[int],
        vip_port: int = names.VIP_PORT,
        address: str = "",
        family: int = 4,
    ) -> None:
        with inside(space):
            self.members = [Visitor(name, (address, port), vip_port, family) for port in ports]

    def request(self) -> Counter[str]:
        """Sends one request on each connection, and counts the results."""

        async def of_all() -> None:
            await asyncio.gather(*(member.request() for member in self.members))

        asyncio.run(of_all())
        return Counter(member.result for member in self.members)

    def close(self) -> None:
        for member in self.members:
            member.socket.close()
