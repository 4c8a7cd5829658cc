# SPDX-License-Identifier: BSD-2-Clause
"""Serves `[control] readers`, whose members are not trusted.

They have a socket of their own. So the kernel decides who is a reader, and they share no backlog,
connection or queue with root or `[control] group`. They do share the GIL and the agent's thread.
Every step that they can cause is therefore rate-limited, whether the request is valid or not.
"""

from __future__ import annotations

import json
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import Any, Final

from pyxdp_gossip.control.client import READS
from pyxdp_gossip.control.listener import has_hung_up
from pyxdp_gossip.control.turns import REST_FACTOR
from pyxdp_gossip.errors import ConfigError, GossipError

REQUEST_MAX: Final = 1024  # The longest valid request has about 100 bytes.
# This rest covers the work between the steps, such as system calls and the start of a thread.
REST_MIN_S: Final = 0.0005
REST_MAX_S: Final = 1.0  # A step that has waited for a frozen agent must not delay the next.


class Throttle:
    """Runs one step at a time, and rests after each in proportion to its duration by `clock`."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._free_at = 0.0

    @contextmanager
    def step(self) -> Iterator[None]:
        with self._lock:
            if (rest_s := self._free_at - time.monotonic()) > 0:
                time.sleep(rest_s)
            began = self._clock()
            try:
                yield
            finally:
                rest_s = REST_MIN_S + REST_FACTOR * (self._clock() - began)
                self._free_at = time.monotonic() + min(rest_s, REST_MAX_S)


class Readers:
    """Passes the requests of READS to `execute`, and refuses all others."""

    def __init__(self, execute: Callable[[Mapping[str, Any]], Any]) -> None:
        self._execute = execute
        self._gil = Throttle(time.thread_time)
        # Only "stats" runs in the agent's thread, whose time the caller's CPU clock would miss.
        self._agent = Throttle(time.monotonic)

    def serve(self, client: socket.socket) -> None:
        """Replies to the requests of one connection."""
        for line in self._lines(client):
            client.sendall(self._encode(self._reply(line, client)), socket.MSG_NOSIGNAL)

    def _lines(self, client: socket.socket) -> Iterator[bytes]:
        """Yields the requests. Each read is a step, even that of one byte or of the end."""
        rest = b""
        while len(rest) < REQUEST_MAX:
            received = client.recv(REQUEST_MAX - len(rest))
            with self._gil.step():
                *lines, rest = (rest + received).split(b"\n")
            yield from lines
            if not received:
                break
        if rest:
            yield rest

    def _encode(self, reply: Mapping[str, Any]) -> bytes:
        with self._gil.step():
            return json.dumps(reply).encode() + b"\n"

    def _reply(self, line: bytes, client: socket.socket) -> dict[str, Any]:
        try:
            request = json.loads(line)
        except (ValueError, RecursionError):
            return {"error": "the request is not valid JSON"}
        if not isinstance(request, dict) or request.get("do") not in READS:
            text = f"permission denied; [control] readers may only request {', '.join(READS)}"
            return {"error": text, "invalid": False}
        try:
            with self._agent.step() if request["do"] == "stats" else nullcontext():
                return {} if has_hung_up(client) else {"answer": self._execute(request)}
        except ConfigError:
            return {"error": "an argument of the request is invalid", "invalid": True}
        except (GossipError, RuntimeError, OSError, ReferenceError, ValueError):
            # The error may be the one that has ended the agent, whose text could name a client.
            return {"error": "the agent is stopping, or too busy to answer", "invalid": False}
