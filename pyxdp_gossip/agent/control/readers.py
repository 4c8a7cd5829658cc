# SPDX-License-Identifier: BSD-2-Clause
"""Serves `[control] readers`, whose members are not trusted.

They have a socket of their own. So the kernel decides who is a reader, and they share no backlog,
connection or queue with root or `[control] group`. They do share the GIL and the agent's thread.
Every step that they can cause is therefore rate-limited, whether the request is valid or not.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext
from typing import Any, Final

from pyxdp_gossip.agent.control.listener import has_hung_up
from pyxdp_gossip.agent.control.turns import QUEUE_SHARE
from pyxdp_gossip.api.client import READS
from pyxdp_gossip.errors import ConfigError, GossipError
from pyxdp_gossip.linux.cpu_budget import CpuBudget
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

REQUEST_MAX: Final = 1024  # The longest valid request has about 100 bytes.
# This rest covers the work between the steps, such as system calls and the start of a thread.
REST_MIN_NS: Final = NS_PER_MS // 2
REST_MAX_NS: Final = NS_PER_S  # A step that has waited for a frozen agent must not delay the next.


class Throttle(CpuBudget):
    """Rests after every step, however short it was."""

    def _rest_ns(self, cost_ns: int) -> int:
        return min(REST_MIN_NS + super()._rest_ns(cost_ns), REST_MAX_NS)


class Readers:
    """Passes the requests of READS to `execute`, and refuses all others."""

    def __init__(self, execute: Callable[[Mapping[str, Any]], Any]) -> None:
        self._execute = execute
        self._gil = Throttle(QUEUE_SHARE)
        # Only "stats" runs in the agent's thread, whose time the caller's CPU clock would miss.
        self._agent = Throttle(QUEUE_SHARE, counts_waits=True)

    def serve(self, client: socket.socket) -> None:
        """Replies to the requests of one connection."""
        for line in self._lines(client):
            client.sendall(self._encode(self._reply(line, client)), socket.MSG_NOSIGNAL)

    def _lines(self, client: socket.socket) -> Iterator[bytes]:
        """Yields the requests. Each read is a step, even that of one byte or of the end."""
        rest = b""
        while len(rest) < REQUEST_MAX:
            received = client.recv(REQUEST_MAX - len(rest))
            with self._gil.turn():
                *lines, rest = (rest + received).split(b"\n")
            yield from lines
            if not received:
                break
        if rest:
            yield rest

    def _encode(self, reply: Mapping[str, Any]) -> bytes:
        with self._gil.turn():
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
            with self._agent.turn() if request["do"] == "stats" else nullcontext():
                return {} if has_hung_up(client) else {"answer": self._execute(request)}
        except ConfigError:
            return {"error": "an argument of the request is invalid", "invalid": True}
        except (GossipError, RuntimeError, OSError, ReferenceError, ValueError):
            # The error may be the one that has ended the agent, whose text could name a client.
            return {"error": "the agent is stopping, or too busy to answer", "invalid": False}
