# SPDX-License-Identifier: BSD-2-Clause
"""Sends requests to this host's agent through its control socket."""

from __future__ import annotations

import json
import os
import socket
import time
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.api.status import Status
from pyxdp_gossip.errors import ConfigError, GossipError, HostError

FOLDER: Final = Path("/run/pyxdp-gossip")
TIMEOUT_S: Final = 15.0
RETRY_S: Final = 0.01
TOO_BUSY: Final = "the agent is too busy to answer"
FOLDER_CLOSED: Final = "permission denied; run as root, or open the socket's folder with chmod 755"
READS: Final = ("state", "members", "stats", "events")
"""The only requests of `[control] readers`. None may change anything, or return a client's address.

"status" is not among them, because its sources and the texts of its problems can name clients.
"""


class AgentError(GossipError):
    """The agent refused a request.

    Args:
        is_invalid: Whether the request was wrong. Otherwise the agent could not execute it.
    """

    def __init__(self, text: str, is_invalid: bool = False) -> None:
        super().__init__(text)
        self.is_invalid = is_invalid


def readers_socket(path: Path) -> Path:
    """Returns the socket of `[control] readers` that belongs to a control socket."""
    return Path(f"{path}.readers")


def find_socket(path: Path | None, config: Path | None, how: str = "--config or --socket") -> Path:
    """Returns the path of the control socket.

    The result is `path` if that is given, or else the socket that `config` names. If neither is
    given, the result is the only socket in FOLDER.

    Args:
        path: The path of the socket itself, or None.
        config: The path of the agent's configuration, or None. The key file is not read.
        how: The way in which the caller can select a socket, for error messages.

    Raises:
        ConfigError: The configuration has an error that makes the socket ambiguous.
        HostError: Neither path is given, and FOLDER has no socket or several sockets.
    """
    if path is not None:
        return path
    if config is not None:
        from pyxdp_gossip.config.config import Config

        try:
            return Config.load(config, with_keys=False).control_socket
        except ConfigError as error:
            from pyxdp_gossip.config.salvage import SOCKET, salvage

            return salvage(config, SOCKET, error).control_socket
    try:
        found = sorted(file for file in FOLDER.iterdir() if file.suffix == ".sock")
    except PermissionError:
        raise HostError(f"{FOLDER}: {FOLDER_CLOSED}") from None
    except OSError:
        found = []
    if len(found) == 1:
        return found[0]
    if found:
        names = ", ".join(map(str, found))
        raise HostError(f"found several agents' control sockets: choose one with {how} ({names})")
    raise HostError(f"no control socket in {FOLDER}: start the agent, or pass {how}")


def send_request(path: Path, do: str, *, timeout_s: float = TIMEOUT_S, **values: Any) -> Any:
    """Sends one request, and returns the agent's reply. The wait is limited by `timeout_s`.

    Raises:
        HostError: No agent replies.
        AgentError: The agent refuses the request.
    """
    request = {"do": do, **{name: value for name, value in values.items() if value is not None}}
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
            _connect(sock, path, timeout_s)
            sock.sendall(json.dumps(request).encode() + b"\n")
            with sock.makefile("rb") as lines:
                reply = json.loads(lines.readline() or b"{}")
    except PermissionError:
        if not os.path.exists(path):
            raise HostError(f"{path}: {FOLDER_CLOSED}") from None
        if do in READS and os.path.exists(readers_socket(path)):
            return send_request(readers_socket(path), do, timeout_s=timeout_s, **values)
        groups = "[control] group or readers" if do in READS else "[control] group"
        raise HostError(
            f"{path}: permission denied; run as root, or as a member of {groups}"
        ) from None
    except TimeoutError:  # The agent is alive: a dead agent's socket would refuse the connection.
        raise HostError(
            f"{path}: the agent did not answer in {timeout_s:g} s; it may be suspended, starved "
            "of CPU time, or out of file descriptors: check its log, and restart it"
        ) from None
    except OSError as error:
        raise HostError(f"{path}: {error.strerror}; is the agent running?") from None
    except ValueError:
        raise HostError(
            f"{path}: the reply is not JSON, so this is not an agent's control socket"
        ) from None
    if "answer" in reply:
        return reply["answer"]
    if "error" not in reply:
        raise AgentError("the agent closed the connection without a reply")
    raise AgentError(str(reply["error"]), reply.get("invalid", False))


def _connect(sock: socket.socket, path: Path, timeout_s: float) -> None:
    """Connects, and leaves the rest of the time as the socket's timeout.

    A socket with a timeout is non-blocking, and so gets EAGAIN while the listener's backlog is full
    (unix_stream_connect() in the kernel).
    """
    deadline = time.monotonic() + timeout_s
    while (left_s := deadline - time.monotonic()) > 0:
        sock.settimeout(left_s)
        try:
            return sock.connect(str(path))
        except BlockingIOError:
            time.sleep(RETRY_S)
    raise TimeoutError


def read_status(path: Path, timeout_s: float = TIMEOUT_S) -> Status:
    """Returns the agent's status, or raises an error of `send_request`."""
    status: Status = send_request(path, "status", timeout_s=timeout_s)
    return status


class ControlClient:
    """Sends the requests of a `RemoteNode` or `RemoteClaims`, each over its own connection.

    Their pickles hold this object's attributes, so those keep their names.

    Args:
        path: The control socket. With None, each request looks for the only one in FOLDER.
        timeout_s: The longest wait for a reply, or None for TIMEOUT_S.
    """

    def __init__(self, path: Path | None, timeout_s: float | None = None) -> None:
        self.path = path
        self.timeout_s = timeout_s

    def __str__(self) -> str:
        return str(self.path or "the default socket")

    def request(self, do: str, timeout_s: float | None = None, **values: Any) -> Any:
        """Sends a request, which waits its turn among those of the host's other workers."""
        path = find_socket(self.path, None, "the path of its configuration or socket")
        timeout_s = timeout_s or self.timeout_s or TIMEOUT_S
        try:
            return send_request(path, do, timeout_s=timeout_s, worker=True, **values)
        except AgentError as error:
            raise (ConfigError if error.is_invalid else HostError)(str(error)) from None


def client_fields(text: str) -> tuple[str, int | None]:
    """Parses `IP` or `IP:PORT` into the address and port of a request.

    An IPv6 address with a port needs brackets. The text may also be a whole session, as other
    commands print it (`CLIENT -> SERVICE`). In that case, only the client is parsed.

    Raises:
        ConfigError: The text has none of these forms.
    """
    # The import is deferred because `addresses` loads ipaddress, which few commands need.
    from pyxdp_gossip import addresses

    try:
        address, port = addresses.parse_client(text.partition(" -> ")[0])
    except ValueError as error:
        raise ConfigError(f"invalid client: {error}") from None
    return str(address), port
