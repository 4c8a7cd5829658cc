# SPDX-License-Identifier: BSD-2-Clause
"""Claims UDP sessions through the control socket, from a process in which no node runs."""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.agent.sessions.claims import ClaimQueue, claimable
from pyxdp_gossip.config.config import Config, config_of
from pyxdp_gossip.control.client import AgentError, send_request
from pyxdp_gossip.errors import ConfigError, GossipError
from pyxdp_gossip.session import Service, Session

# The most claims in one request. Even with IPv6 sessions, such a request fits into the server's
# REQUEST_MAX.
CLAIMS_PER_REQUEST: Final = 500


class RemoteClaims:
    """`claim` and `release` for a worker process, whose node runs in another process of the host.

    That process may embed a `Node`, or be `pyxdp-gossip run`. The worker needs access to
    `[control] socket`: it runs as root, or as a member of `[control] group`. The class is
    thread-safe, and may be created before a fork.

    Args:
        config: the node's configuration, as for `Node`. With a path, the key file is not read.

    Raises:
        ConfigError: the file cannot be read, or a value is wrong.
    """

    def __init__(self, config: Config | Mapping[str, Any] | str | Path) -> None:
        if isinstance(config, str | Path):
            config = Config.load(config, with_keys=False)
        self._path = config_of(config).control_socket
        self._begin_process()

    def _begin_process(self) -> None:
        self._process = os.getpid()
        self._queue = ClaimQueue()
        # This lock keeps a release from reaching the node before an earlier, queued claim does.
        self._sending = threading.RLock()
        self._accepted: set[Service] = set()

    def claim(self, session: Session | str) -> None:
        """Declares that this host owns a UDP session, like `Node.claim`.

        The first claim for each service waits for the node's reply. Later claims return at once,
        and a thread sends them in batches. If a batch fails, the next claim waits again.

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
        if os.getpid() != self._process:
            self._begin_process()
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
        if os.getpid() != self._process:
            self._begin_process()
        with self._sending:
            self._send_queued()
            self._queue.forget(session)
            self._send("release", [session])

    def _send_queued(self) -> None:
        with self._sending:
            sessions = self._queue.drain()
            try:
                for first in range(0, len(sessions), CLAIMS_PER_REQUEST):
                    self._send("claim", sessions[first : first + CLAIMS_PER_REQUEST])
            except GossipError:
                self._accepted = set()

    def _send(self, request: str, sessions: list[Session]) -> None:
        try:
            send_request(self._path, request, sessions=list(map(str, sessions)))
        except AgentError as error:
            raise ConfigError(str(error)) from None
