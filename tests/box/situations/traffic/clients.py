# SPDX-License-Identifier: BSD-2-Clause
"""The HTTP client of a situation: a thread with a blocking socket that measures its own waits."""

from __future__ import annotations

import fcntl
import hashlib
import socket
import termios
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from pyxdp_gossip.popbox.namespaces import enter
from tests.box.situations.runner.measured import LIMIT_S, Clock, Outcome, UntimedClock
from tests.box.situations.runner.situation import DISTANT, SLOW_CLIENT, SPREAD, Clients
from tests.box.situations.traffic.lwip import LwipSocket
from tests.box.situations.traffic.slow_proxy import UPLOAD_BYTES
from tests.box.sockets import FAMILIES, VIPS

FIRST_PORT: Final = 10000
PORTS: Final = 50000
RETRY_S: Final = 0.1
"""The delay before a client reconnects after a connection error."""
FIN_TIMEOUT_S: Final = 1.0
"""The time that a client waits for the host's FIN after a complete response."""
POLL_S: Final = 0.5
PAUSED_BUFFER_BYTES: Final = 4096
# The unanswered keep-alive probes after which TCP gives up. No outage loses this many.
KEEPALIVE_PROBES: Final = 60
# The shortest socket timeout. A timeout of 0 would make the socket non-blocking.
TIMEOUT_MIN_S: Final = 0.001
CHUNK: Final = 65536
ACKNOWLEDGED_S: Final = 0.1
"""The time that a client waits after a response before it silently drops its connection.

By then its kernel has acknowledged the response, so the host will not retransmit it.
"""
TCP_ESTABLISHED: Final = 1
TCP_REPAIR: Final = 19  # Closing a socket in repair mode sends nothing to its peer.
ENDS_WITH_THE_PLAY: Final = ("downloads", "pauses", "uploads")
"""Clients with these habits send no final request if they have already closed their connection."""


class EndedError(OSError):
    """The host closed the connection instead of responding."""


class Client(threading.Thread):
    """One client, which sends requests until `finish` is set.

    Args:
        number: The client's index among the `total` clients of the process. It determines the
            client's source ports. These are the same in each play, so the router chooses the same
            hosts.
    """

    spaces: Sequence[str] = ()
    """The clients' network namespaces, by number from 1."""

    def __init__(
        self,
        group: Clients,
        number: int,
        total: int,
        sha256: dict[str, str],
        finish: threading.Event,
    ) -> None:
        super().__init__(daemon=True)
        self._group = group
        self._number = number
        place = SPREAD[number % len(SPREAD)] if group.is_spread else 1
        self.space = self.spaces[(SLOW_CLIENT if group.has_slow_link else place) - 1]
        self._path = "/long" if group.habit in ("downloads", "pauses", "half-closes") else "/small"
        self._sha256 = sha256[self._path]
        self._ports = range(FIRST_PORT + number, FIRST_PORT + PORTS, total)
        if group.ports:
            self._ports = self._ports[: group.ports]
        self._opened = 0
        self._finish = finish
        self._socket: Any = None
        self._owner: int | None = None
        self.outcome = Outcome(group.name, has_slow_link=group.has_slow_link)
        self.outcome.is_lossy = place in DISTANT and DISTANT[place].loss > 0
        self._clock = Clock(self.outcome) if group.is_timed else UntimedClock(self.outcome, finish)
        self.ready = threading.Event()

    def run(self) -> None:
        enter(self.space)
        self._ask()
        self.ready.set()
        while not self._finish.wait(self._group.pause_s):
            self._ask()
        if self._socket is not None or self._group.habit not in ENDS_WITH_THE_PLAY:
            self._ask()

    def _ask(self) -> None:
        """Sends one request, and retries on new connections until it is served or times out."""
        self._clock.start_wait()
        while self._clock.left_s > 0:
            try:
                self._exchange(self._socket or self._open())
            except TimeoutError:
                break
            except OSError as error:
                self._on_error(error)
                time.sleep(RETRY_S)
            else:
                return
        self._clock.give_up()
        self.outcome.was_silent |= self._is_silent()
        self._drop()

    def _is_silent(self) -> bool:
        """Returns whether TCP is connected and has nothing to retransmit (SIOCOUTQ in tcp(7))."""
        opened = self._socket
        if not isinstance(opened, socket.socket) or opened.type != socket.SOCK_STREAM:
            return False
        state = opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0]
        return state == TCP_ESTABLISHED and not any(fcntl.ioctl(opened, termios.TIOCOUTQ, bytes(4)))

    def _on_error(self, error: OSError) -> None:
        self._clock.notified()
        self.outcome.was_closed |= self.outcome.has_survived and isinstance(error, EndedError)
        self.outcome.broken += 1
        if isinstance(error, ConnectionResetError):
            self._on_reset()
        self._drop()

    def _on_reset(self) -> None:
        self.outcome.resets.append((self._owner, time.monotonic()))

    def _open(self) -> Any:
        """Opens a connection from the client's next port, skipping ports that are still in use."""
        while True:
            self._clock.port = port = self._next_port()
            self._owner = None
            if self._group.is_lwip:
                self._socket = LwipSocket(self._number, port)
                return self._socket
            self._socket = opened = self._new_socket()
            try:
                opened.bind(("", port))
                opened.connect((VIPS[self._group.family], self._group.vip_port))
            except OSError as error:
                if error.errno not in (98, 99):  # EADDRINUSE, EADDRNOTAVAIL
                    raise
                opened.close()
            else:
                return opened

    def _next_port(self) -> int:
        self._opened += 1
        return self._ports[(self._opened - 1) % len(self._ports)]

    def _new_socket(self) -> socket.socket:
        group = self._group
        made = socket.socket(FAMILIES[group.family])
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.settimeout(self._left_s() if group.is_timed else LIMIT_S)
        if group.habit == "pauses":
            made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, PAUSED_BUFFER_BYTES)
        if group.keepalive_s:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, group.keepalive_s)
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, group.keepalive_s)
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_PROBES)
        return made

    def _found_owner(self, host: int) -> None:
        if self._group.keeps_connection and self.outcome.has_survived:
            self.outcome.owner = host
        self._owner = host
        self.ready.set()

    def _upload(self, connection: socket.socket) -> None:
        """Uploads to the slow proxy after a pause, so that the next hops have changed by then."""
        self._found_owner(self._receive(connection)[0])
        self._finish.wait(self._group.pause_s)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * UPLOAD_BYTES)
        connection.sendall(bytes(UPLOAD_BYTES))
        self._receive(connection)
        self._clock.served()
        self._drop()

    def _exchange(self, connection: socket.socket) -> None:
        """Sends the request and receives the whole response."""
        group = self._group
        if group.habit == "uploads":
            self._upload(connection)
            return
        is_last = group.habit in ("opens", "half-closes")
        lines = [f"GET {self._path} HTTP/1.1", "Host: vip"]
        lines += ["Connection: close"] if is_last else []
        lines += ["X-Padding: " + "x" * group.padding] if group.padding else []
        lines += [f"Content-Length: {group.body}"] if group.body else []
        connection.settimeout(self._left_s())
        connection.sendall("\r\n".join([*lines, "", ""]).encode() + bytes(group.body))
        if group.habit == "half-closes":
            connection.shutdown(socket.SHUT_WR)
        self._receive_response(connection)
        if is_last:
            self._wait_for_fin(connection)
        elif group.habit == "vanishes":
            time.sleep(ACKNOWLEDGED_S)
            connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
            self._drop()

    def _receive_response(self, connection: socket.socket) -> None:
        data = b""
        while b"\r\n\r\n" not in data:
            data += self._receive(connection)
        head, _, body = data.partition(b"\r\n\r\n")
        fields = dict(line.lower().split(b": ", 1) for line in head.split(b"\r\n")[1:])
        self._found_owner(int(fields[b"x-host"]))
        if self._group.habit == "pauses":
            self._resume_at_the_end(connection)
            return
        left = int(fields[b"content-length"]) - len(body)
        digest = hashlib.sha256(body)
        while left > 0:
            piece = self._receive(connection)
            if self._group.habit == "downloads":  # Each piece counts as a separate wait.
                self._clock.served()
                self._clock.start_wait()
                if self._finish.is_set():
                    self._drop()
                    return
            digest.update(piece)
            left -= len(piece)
        self._clock.served()
        self.outcome.wrong += digest.hexdigest() != self._sha256

    def _resume_at_the_end(self, connection: socket.socket) -> None:
        """Resumes the download when the play ends.

        Reading more than the receive buffer holds proves that the connection has survived. Reading
        much more would depend on how far a killed proxy had filled its send buffer.
        """
        self._clock.served()
        self._finish.wait()
        self._clock.start_wait()
        left = 4 * PAUSED_BUFFER_BYTES
        while left > 0:
            left -= len(self._receive(connection))
        self._clock.served()
        self._drop()

    def _wait_for_fin(self, connection: socket.socket) -> None:
        """Lets the host close first, so that the client's port is not held in TIME_WAIT."""
        connection.settimeout(FIN_TIMEOUT_S)
        try:
            while connection.recv(CHUNK):
                pass
        except ConnectionResetError:
            self._on_reset()
        except TimeoutError:  # The response is complete, so a missing FIN does not matter.
            pass
        self._drop()

    def _left_s(self) -> float:
        """Returns the time until the client gives up, as a socket timeout."""
        return max(TIMEOUT_MIN_S, self._clock.left_s)

    def _receive(self, connection: socket.socket) -> bytes:
        while self._clock.left_s > 0:
            connection.settimeout(min(POLL_S, self._left_s()))
            with suppress(TimeoutError):
                if data := connection.recv(CHUNK):
                    return data
                raise EndedError
        raise TimeoutError

    def _drop(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
