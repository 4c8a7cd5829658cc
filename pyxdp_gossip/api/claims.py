# SPDX-License-Identifier: BSD-2-Clause
"""Claims UDP sessions through the control socket, from a process in which no node runs."""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.api.client import TIMEOUT_S, ControlClient, find_socket
from pyxdp_gossip.api.sessions import ClaimQueue, claimable
from pyxdp_gossip.config.config import Config, config_of, without_keys
from pyxdp_gossip.errors import GossipError
from pyxdp_gossip.session import Service, Session

# The most claims in one request. Even with IPv6 sessions, such a request fits into the server's
# REQUEST_MAX.
CLAIMS_PER_REQUEST: Final = 500


class RemoteClaims:
    """`claim` and `release` for a worker process, whose node runs in another process of the host.

    That process may embed a `Node`, or be `pyxdp-gossip run`. The worker needs access to
    `[control] socket`: it runs as root, or as a member of `[control] group`. The class is
    thread-safe, and may be created before a fork. `RemoteNode` also has a node's other methods.

    Args:
        config: the node's configuration, as for `RemoteNode`.

    Raises:
        ConfigError: the file cannot be read, or does not show where the socket is.
    """

    def __init__(self, config: Config | Mapping[str, Any] | str | Path | None = None) -> None:
        self._client = ControlClient(socket_of(config))
        self._begin_process()

    @classmethod
    def _sharing(cls, client: ControlClient) -> RemoteClaims:
        claims = cls()
        claims._client = client
        return claims

    def __repr__(self) -> str:
        return f"<{type(self).__name__} at {self._client}>"

    def __getstate__(self) -> dict[str, Any]:
        return vars(self._client)

    def __setstate__(self, state: dict[str, Any]) -> None:
        self._client = ControlClient(**state)
        self._begin_process()

    def _begin_process(self) -> None:
        self._queue = ClaimQueue()
        # This lock keeps a release from reaching the node before an earlier, queued claim does.
        self._lock = threading.RLock()
        self._accepted: set[Service] = set()
        self._process = os.getpid()

    def _check_process(self) -> None:
        """Discards the parent's state in a forked child, whose lock another thread may hold."""
        if os.getpid() != self._process:
            self._begin_process()

    def claim(self, session: Session | str) -> None:
        """Declares that this host owns a UDP session, like `Node.claim`.

        The first claim for each service waits for the node's reply. Later claims return at once,
        and a thread sends them in batches. If a batch fails, the next claim waits again.

        A claim takes a session from another host, but only once the node is synced. It must be
        repeated after a restart of the agent. Like that of a `Node`, it ends in these cases:

        * The program calls `release`.
        * A forwarded datagram finds the server's socket closed.
        * `[gossip] idle_timeout_s` has passed since its last renewal, or since the start of a
          drain.
        * The host has more claims than `[table] sessions_v4` and `sessions_v6` together, even if
          the tables have grown. Its oldest claims then expire early.

        If `idle_timeout_s` is 0, the last two cases do not apply.

        Args:
            session: a UDP session of one of this host's services, or its text (`Session.parse`).

        Raises:
            ValueError: the session uses TCP.
            ConfigError: the node refuses the claim, because it does not have the service.
            HostError: no node answers.
        """
        if self._accepted and self._queue.is_repeat(session):
            return
        session = claimable(session)
        self._check_process()
        if session.service not in self._accepted:
            self._send("claim", [session])
            self._accepted.add(session.service)
        elif self._queue.put(session):
            threading.Thread(target=self._send_queued, name="xg-claims", daemon=True).start()

    def release(self, session: Session | str) -> None:
        """Withdraws this host's claim of a session. It raises the same errors as `claim`.

        Args:
            session: the same as in `claim`.
        """
        session = claimable(session)
        self._check_process()
        with self._lock:
            self._send_queued()
            self._queue.forget(session)
            self._send("release", [session])

    def _send_queued(self) -> None:
        with self._lock:
            sessions = self._queue.drain()
            try:
                for first in range(0, len(sessions), CLAIMS_PER_REQUEST):
                    # A batch that times out is lost, so the caller's short limit does not apply.
                    self._send("claim", sessions[first : first + CLAIMS_PER_REQUEST], TIMEOUT_S)
            except GossipError:
                self._accepted = set()

    def _send(self, request: str, sessions: list[Session], timeout_s: float | None = None) -> None:
        self._client.request(request, timeout_s, sessions=list(map(str, sessions)))


def socket_of(config: Config | Mapping[str, Any] | str | Path | None) -> Path | None:
    """Returns the control socket without reading the key file, which a worker may not read."""
    if config is None:
        return None
    if isinstance(config, str | os.PathLike):
        path = Path(config)
        with suppress(OSError):  # Reading the file reports the error.
            if (path.suffix == ".sock" and not os.path.isfile(path)) or path.is_socket():
                return path
        return find_socket(None, path)
    if isinstance(config, Mapping):
        config = without_keys(config)
    return config_of(config).control_socket
