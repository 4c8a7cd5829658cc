# SPDX-License-Identifier: BSD-2-Clause
"""Maintains a listening Unix socket and its file, and serves each client in a thread."""

from __future__ import annotations

import contextlib
import errno
import grp
import os
import select
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final, Self

from pyxdp_gossip.agent.control.access import obstacle
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.api.status import WarningStatus
from pyxdp_gossip.linux.descriptors.closing import closed_at_fork
from pyxdp_gossip.linux.descriptors.folders import make_folder

MODE: Final = 0o660
# A client that neither sends nor reads for this long is disconnected.
CLIENT_TIMEOUT_S: Final = 10.0
# The server checks this often that its socket file still exists.
FILE_CHECK_INTERVAL_S: Final = 5.0
RETRY_INTERVAL_S: Final = 1.0


class Listener:
    """A context manager that listens on `path`, for root and the members of `group`.

    If the socket cannot be created, it logs the error and retries.

    Args:
        serve: Serves one connection, which is closed afterwards.
        clients_max: The most connections at a time. Further clients wait in the backlog.
        log: The agent's logger, from `log_of()`.
    """

    def __init__(
        self,
        path: Path,
        group: str | None,
        serve: Callable[[socket.socket], None],
        clients_max: int,
        log: Logger,
    ) -> None:
        self._path = path
        self._group = group
        self._serve_client = serve
        self._clients_max = clients_max
        self._was_group_refused = False
        self._log = log
        self._listener: socket.socket | None = None
        # The stat of the socket file at its creation, used to detect that the file was replaced.
        self._socket_stat: os.stat_result | None = None
        self._last_error = ""
        # A spare descriptor. If the process runs out of descriptors, the server closes the spare so
        # that accept() can succeed.
        self._spare_fd: int | None = None
        self._ended = threading.Event()
        self._client_slots = threading.BoundedSemaphore(clients_max)

    def __enter__(self) -> Self:
        self._open()
        self._keep_spare()
        _servers.add(self)
        threading.Thread(target=self._accept, name="pyxdp-gossip-control", daemon=True).start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._ended.set()
        if self._listener:
            with contextlib.suppress(OSError):
                if self._owns_socket_file():
                    self._path.unlink(missing_ok=True)
            with contextlib.suppress(OSError):
                self._listener.shutdown(socket.SHUT_RDWR)  # This wakes the thread in accept().
            self._listener.close()

    def warnings(self, key: str) -> list[WarningStatus]:
        """Returns a warning while the group, which this key of [control] names, is locked out."""
        if self._group and self._was_group_refused and (found := obstacle(self._path, self._group)):
            text = f"[control] {key} {self._group} cannot reach the agent: {found[0]}"
            return [WarningStatus(check="control socket", text=text, remedy=found[1])]
        return []

    def _open(self) -> None:
        if self._listener:
            self._listener.close()
        try:
            self._listener = self._listen()
            self._last_error = ""
        except OSError as error:
            self._listener = None
            reason = error.strerror or str(error)
            if reason != self._last_error:
                self._log.warning("no control socket", socket=str(self._path), reason=reason)
            self._last_error = reason

    def _listen(self) -> socket.socket:
        make_folder(self._path.parent)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            remove_stale_socket(self._path)
            # Set the mode before bind(), which copies it to the new socket file. Other users
            # therefore cannot access the file even for a moment.
            os.fchmod(listener.fileno(), MODE)
            listener.bind(str(self._path))
            self._path.chmod(MODE)  # Restore any permissions that the umask removed.
            self._set_group()
            self._socket_stat = self._path.stat()
            listener.listen(self._clients_max)
            listener.settimeout(FILE_CHECK_INTERVAL_S)
        except BaseException:
            listener.close()
            raise
        return listener

    def _set_group(self) -> None:
        """Assigns the socket to the configured group. On failure, root can still use the socket."""
        if not self._group:
            return
        try:
            os.chown(self._path, -1, grp.getgrnam(self._group).gr_gid)
        except KeyError:
            reason = "the group does not exist"
        except PermissionError:  # The agent may be running under a custom systemd unit.
            reason = "CAP_CHOWN is missing: grant it in the agent's systemd unit"
        else:
            if not (found := obstacle(self._path, self._group)):
                return
            reason = "; ".join(found)
        self._was_group_refused = True
        self._log.warning("control group refused", group=self._group, reason=reason)

    def _owns_socket_file(self) -> bool:
        """Returns whether the path still refers to this listener's socket file.

        The file may have been removed, or replaced, for example by restoring an older copy.
        """
        try:
            return self._socket_stat is not None and os.path.samestat(
                self._socket_stat, self._path.stat()
            )
        except OSError:
            return False

    def _accept(self) -> None:
        while not self._ended.is_set():
            # Open the socket again if the last attempt failed or the file was removed.
            if self._listener is None or not self._owns_socket_file():
                self._open()
            self._keep_spare()
            if client := self._next_client():
                self._client_slots.acquire()
                self._start_client_thread(client)
        if self._spare_fd is not None:
            os.close(self._spare_fd)

    def _keep_spare(self) -> None:
        if self._spare_fd is None:
            with contextlib.suppress(OSError):
                self._spare_fd = os.open(os.devnull, os.O_RDONLY)

    def _next_client(self) -> socket.socket | None:
        try:
            if self._listener:
                return self._listener.accept()[0]
        except TimeoutError:
            return None
        except OSError:  # The process is out of file descriptors.
            if self._spare_fd is not None:
                os.close(self._spare_fd)
                self._spare_fd = None
                return self._next_client()
        self._ended.wait(RETRY_INTERVAL_S)
        return None

    def _start_client_thread(self, client: socket.socket) -> None:
        try:
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()
        except RuntimeError:  # No thread can be started. Serve this client here while others wait.
            self._serve(client)

    def _serve(self, client: socket.socket) -> None:
        client.settimeout(CLIENT_TIMEOUT_S)
        try:
            with client:
                self._serve_client(client)
        except OSError:
            pass  # The client disconnected or timed out.
        finally:
            self._client_slots.release()


def _close_in_child(server: Listener) -> None:
    """Closes a listening socket that a forked child has inherited.

    If it stayed open, the agent would appear to be running even after the parent had exited.
    """
    if server._listener:
        server._listener.close()


_servers = closed_at_fork(_close_in_child)


def has_hung_up(client: socket.socket) -> bool:
    """Returns whether the client has closed its connection completely.

    A client may time out and disconnect while the host is frozen. Its request is then skipped,
    because executing it later would surprise the operator. A client that has only shut down its
    sending side does not count as closed, because it is still waiting for the reply.
    """
    poller = select.poll()
    poller.register(client, 0)
    return any(event & select.POLLHUP for _, event in poller.poll(0))


def remove_stale_socket(path: Path) -> None:
    """Removes the stale socket of an agent that was killed.

    Raises:
        OSError: Another process listens on the path, or the file is not a socket.
    """
    if not path.exists():
        return
    if not path.is_socket():
        raise OSError(errno.EEXIST, "the path exists and is not a socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink(missing_ok=True)
            return
    raise OSError(errno.EADDRINUSE, "another agent is listening on this socket")
