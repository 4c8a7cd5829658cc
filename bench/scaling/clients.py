# SPDX-License-Identifier: BSD-2-Clause
"""Sends requests to a box's VIP during a measurement, and records how long they wait."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.client import STALL_S
from pyxdp_gossip.popbox.namespaces import inside

REQUEST: Final = b"HEAD /small HTTP/1.1\r\nHost: vip\r\n\r\n"
PAUSE_S: Final = 0.2  # Each client pauses for this long between its requests.
NEW_CLIENTS: Final = 5  # These clients open a connection for each request.


@dataclass(slots=True)
class Requests:
    """The waits of the served requests, and the number of clients that were reset or timed out."""

    waits_s: list[float] = field(default_factory=list)
    failed: int = 0


def request(sock: socket.socket) -> None:
    """Sends a request and reads its response, or raises OSError."""
    sock.sendall(REQUEST)
    if not sock.recv(4096).startswith(b"HTTP/1.1 200"):
        raise ConnectionError("the request was not served")


def connect(box: Box) -> socket.socket:
    """Opens a connection from the box's first client."""
    with inside(box.client_namespace(1)):
        return socket.create_connection((box.vip, box.port), STALL_S)


@contextmanager
def requesting(box: Box, connections: Sequence[socket.socket]) -> Iterator[Requests]:
    """Sends requests on these connections and on new ones. The result is complete afterwards."""
    requests, stop = Requests(), threading.Event()

    def request_on_new_connection() -> None:
        with connect(box) as sock:
            request(sock)

    def is_served(send: Callable[[], None]) -> bool:
        while True:
            began = time.monotonic()
            try:
                send()
            except OSError:
                return False
            requests.waits_s.append(time.monotonic() - began)
            if stop.wait(PAUSE_S):
                return True

    senders: list[Callable[[], None]] = [partial(request, sock) for sock in connections]
    senders += [request_on_new_connection] * NEW_CLIENTS
    with ThreadPoolExecutor(len(senders)) as threads:
        try:
            outcomes = threads.map(is_served, senders)
            yield requests
        finally:
            stop.set()
    requests.failed = list(outcomes).count(False)
