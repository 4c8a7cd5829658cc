# SPDX-License-Identifier: BSD-2-Clause
"""Serves `[control] socket`, on which each request and each reply is one line of JSON."""

from __future__ import annotations

import contextlib
import json
import resource
import socket
import struct
from collections.abc import Iterator, Mapping
from typing import Any, BinaryIO, Final, Self

from pyxdp_gossip.agent.control.handlers import ControlledNode, RequestHandlers, Supervisor
from pyxdp_gossip.agent.control.listener import Listener, has_hung_up, remove_stale_socket
from pyxdp_gossip.agent.control.readers import Readers
from pyxdp_gossip.agent.control.turns import WORKERS_REQUESTS_MAX, Turns
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.agent.thread import AgentThread
from pyxdp_gossip.api.client import TOO_BUSY, readers_socket
from pyxdp_gossip.errors import ConfigError, GossipError

# The workers cannot fill all connections, so some are left for the operator. Further clients wait
# in the backlog.
CLIENTS_MAX: Final = WORKERS_REQUESTS_MAX + 64
REQUEST_MAX: Final = 65536  # The longest request in bytes, without its newline.
# The log names the caller of these requests. Claims are too frequent for that.
LOGGED: Final = ("drain", "undrain", "ready", "forget", "reload", "upgrade", "leave")
UCRED: Final = struct.Struct("iII")  # The pid, uid and gid of SO_PEERCRED (unix(7)).


class ControlServer:
    """A context manager that serves the control socket of one node, and that of its readers.

    Each client is served in its own thread, and the requests of workers take turns (`turns.py`).
    If the socket cannot be created, the server logs the error and retries while the node runs.

    Args:
        node: A running node.
        runner: The thread of the node's agent.
        supervisor: The handler of `reload`, `upgrade` and `leave`.
        log: The agent's logger, from `log_of()`.
    """

    def __init__(
        self,
        node: ControlledNode,
        runner: AgentThread,
        supervisor: Supervisor | None = None,
        *,
        log: Logger,
    ) -> None:
        self._config = node.config
        self._handlers = RequestHandlers(node, runner, supervisor)
        self._log = log
        self._turns = Turns()
        self._listeners: dict[str, Listener] = {}  # By the key of [control] that names the group.
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        config, log = self._config, self._log
        path = config.control_socket
        self._listeners = {
            "group": Listener(path, config.control_group, self._serve, CLIENTS_MAX, log)
        }
        if config.control_readers:
            # Readers must not use up the descriptors, of which an embedding program may have few.
            limit = min(WORKERS_REQUESTS_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)
            serve = Readers(self._handlers).serve
            self._listeners["readers"] = Listener(
                readers_socket(path), config.control_readers, serve, limit, log
            )
        else:
            with contextlib.suppress(OSError):
                remove_stale_socket(readers_socket(path))
        with contextlib.ExitStack() as stack:
            for listener in self._listeners.values():
                stack.enter_context(listener)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *exc: object) -> None:
        self._stack.close()

    def _serve(self, client: socket.socket) -> None:
        with client.makefile("rb") as requests:
            for line in _lines(requests):
                reply = json.dumps(self._handle_request(line, client))
                client.sendall(reply.encode() + b"\n", socket.MSG_NOSIGNAL)

    def _handle_request(self, line: bytes, client: socket.socket) -> dict[str, Any]:
        if len(line) > REQUEST_MAX:
            return {"error": f"the request is longer than {REQUEST_MAX} bytes; split it"}
        try:
            request = json.loads(line)
        except (ValueError, RecursionError):
            return {"error": "the request is not valid JSON"}
        if not isinstance(request, dict):
            return {"error": 'expected an object like {"do": "status"}'}
        try:
            with self._turns.turn(request) if request.get("worker") else contextlib.nullcontext():
                return {} if has_hung_up(client) else {"answer": self._execute(request, client)}
        except (GossipError, RuntimeError, OSError, ReferenceError, ValueError) as error:
            is_invalid = isinstance(error, ConfigError | ValueError)
            return {"error": str(error) or TOO_BUSY, "invalid": is_invalid}

    def _execute(self, request: Mapping[str, Any], client: socket.socket) -> Any:
        if (name := request.get("do")) in LOGGED:
            caller = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED.size)
            pid, uid, _ = UCRED.unpack(caller)
            self._log.info("request", request=name, uid=uid, pid=pid)
        answer = self._handlers(request)
        if name == "status":
            for key, listener in self._listeners.items():
                if warnings := listener.warnings(key):
                    answer["warnings"] = [*answer["warnings"], *warnings]
        return answer


def _lines(requests: BinaryIO) -> Iterator[bytes]:
    """Yields each line without its newline, cut off after REQUEST_MAX + 1 bytes."""
    begins_line = True
    while part := requests.readline(REQUEST_MAX + 1):
        if begins_line:
            yield part.removesuffix(b"\n")
        begins_line = part.endswith(b"\n")
