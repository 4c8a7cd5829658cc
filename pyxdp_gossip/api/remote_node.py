# SPDX-License-Identifier: BSD-2-Clause
"""Defines the public class `RemoteNode`, the API of an agent that runs in another process."""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Self, SupportsFloat

import pyxdp_gossip as xg
from pyxdp_gossip.addresses import Address, Endpoint, parse_client
from pyxdp_gossip.api.claims import RemoteClaims, socket_of
from pyxdp_gossip.api.client import TIMEOUT_S, ControlClient
from pyxdp_gossip.api.event_feed import EventFeed
from pyxdp_gossip.api.events import EventStream
from pyxdp_gossip.api.members import MemberState
from pyxdp_gossip.api.sessions import Found, require_session
from pyxdp_gossip.api.stats_reply import StatsReader
from pyxdp_gossip.api.status import Status
from pyxdp_gossip.config.arguments import check_flag
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.forward.stats import Statistics
from pyxdp_gossip.session import Service, Session

SYNC_LIMIT_S: Final = 300.0  # The systemd unit gives the agent as long to start.
TIMEOUT_MAX_S: Final = 86_400  # A socket accepts no infinite timeout.
SYNC_POLL_S: Final = 0.1
SHORT_TIMEOUT_S: Final = 2.0  # A caller in a hurry gives up on a frozen agent after this time.


class RemoteNode:
    """This host's agent, as seen from another process, such as a worker of a web server.

        node = xg.RemoteNode()
        node.members()

    The agent is `pyxdp-gossip run`, or a `Node` in another program. The caller needs no privilege
    except membership of `[control] group`. The methods have the results and errors of `Node`'s. In
    an asyncio program, `async with` returns an `AsyncRemoteNode`.

    A member of `[control] readers` may use the properties, `wait_synced`, `members`, `stats` and
    `events`. The other methods raise HostError.

    Each call opens its own connection. So the object may be created before the agent runs, outlasts
    its restarts, and works across threads, forks, pickling and gevent.

    A change that has timed out, such as `drain`, may still take effect. Up to 768 calls and readers
    of events wait their turn, and the operator's commands pass them. The properties and `members`
    are cheapest, while `status` runs all of the agent's self-checks.

    Args:
        config: the agent's configuration, as for `Node`, whose key file is not read. None selects
            the only control socket in /run/pyxdp-gossip, as the commands do. The path of the
            socket itself works too, if it exists or ends in ".sock".
        timeout_s: the longest wait for each reply of the agent. None selects 15 s. Queued claims
            always get 15 s, and `release` waits for them.

    Raises:
        ConfigError: the file cannot be read, or does not show where the socket is.
        TypeError, ValueError: `timeout_s` is not a positive number of at most a day.

    Raises (in each method and property):
        HostError: no agent runs, which is raised at once, or the agent has not replied in time.
    """

    def __init__(
        self,
        config: Config | Mapping[str, Any] | str | Path | None = None,
        *,
        timeout_s: float | None = None,
    ) -> None:
        if timeout_s is not None:
            text = f"timeout_s is {timeout_s!r}, expected seconds above 0, up to {TIMEOUT_MAX_S}"
            if isinstance(timeout_s, bool) or not isinstance(timeout_s, SupportsFloat):
                raise TypeError(text)
            if not 0 < timeout_s <= TIMEOUT_MAX_S:
                raise ValueError(text)
            timeout_s = float(timeout_s)
        self._begin(ControlClient(socket_of(config), timeout_s))

    def _begin(self, client: ControlClient) -> None:
        self._client = client
        self._claims = RemoteClaims._sharing(client)
        self._stats = StatsReader()
        self._feed: EventFeed | None = None
        # Each process has its own lock, because another thread may hold the parent's during a fork.
        self._feed_locks: dict[int, threading.RLock] = {}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} at {self._client}>"

    def __getstate__(self) -> dict[str, Any]:
        return vars(self._client)

    def __setstate__(self, state: dict[str, Any]) -> None:
        self._begin(ControlClient(**state))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        """Ends the streams of `events()`. The agent keeps running."""
        if self._feed and not self._feed.is_inherited:
            self._feed.queue.close()

    async def __aenter__(self) -> xg.AsyncRemoteNode:
        return xg.AsyncRemoteNode(self)  # This name is imported lazily, and with it asyncio.

    async def __aexit__(self, *exc: object) -> None:
        self.__exit__()

    @property
    def host_id(self) -> int:
        """This host's id. An id that the host has picked itself may change until it is synced."""
        return int(self._client.request("state")["host"])

    @property
    def is_ready(self) -> bool:
        """Whether this host may be announced to the router; see `Node.is_ready`."""
        return bool(self._client.request("state")["ready"])

    @property
    def is_draining(self) -> bool:
        """Whether this host is draining."""
        return bool(self._client.request("state")["draining"])

    def members(self) -> dict[int, MemberState]:
        """Returns the state of each other known host, by host id."""
        members = self._client.request("members")["members"]
        return {member["host"]: MemberState(member["state"]) for member in members}

    def status(self) -> Status:
        """Runs the agent's self-checks, and returns the status of this host and of the POP."""
        status: Status = self._client.request("status")
        return status

    def stats(self) -> Statistics:
        """Returns a snapshot of the data path's counters."""
        return self._stats.read(self._client.request)

    def wait_synced(self, timeout_s: float | None = None) -> bool:
        """Waits until this host has received every member's sessions, or has found no other host.

        Args:
            timeout_s: the longest wait in seconds. None waits for five minutes. The agent has
                at least two seconds to reply, unless this object's `timeout_s` is less.

        Returns:
            True if the join is complete, or False if it ended without some members' sessions.

        Raises:
            TimeoutError: the join did not end in time.
        """
        pauses = sync_pauses(timeout_s)
        while (is_complete := self._join_result(timeout_s)) is None:
            time.sleep(next(pauses))
        return is_complete

    def _join_result(self, timeout_s: float | None) -> bool | None:
        reply_s = self._client.timeout_s or TIMEOUT_S
        if timeout_s is not None:
            reply_s = min(reply_s, max(SHORT_TIMEOUT_S, timeout_s))
        is_complete: bool | None = self._client.request("state", reply_s)["synced"]
        return is_complete

    def owner(self, session: Session | str) -> int | None:
        """Returns the id of the host that owns a session, or None if the table has no owner.

        Args:
            session: a session of one of this host's services, or its text (`Session.parse`).

        Raises:
            ValueError: the argument is not a session.
            ConfigError: this host does not have the session's service.
        """
        owner: int | None = self._client.request(
            "session_owner", session=str(require_session(session))
        )
        return owner

    def find(
        self, client: Address | Endpoint, port: int | None = None
    ) -> list[tuple[Session, Found]]:
        """Returns all sessions of a client that are in this host's tables, like `Node.find`.

        Args:
            client: the client's address, or a text like `203.0.113.9` or `203.0.113.9:51000`.
            port: the client's port. None searches all ports, in one pass over the table.

        Raises:
            ValueError: the client cannot be parsed.
        """
        address, port = parse_client(client, port)
        rows = self._client.request("owner", client=str(address), port=port)
        services = {text: Service.parse(text) for text in {row["service"] for row in rows}}
        found = []
        for row in rows:
            service = services[row["service"]]
            session = Session(address, row["port"], service.vip, service.port, service.protocol)
            found.append((session, Found(row["owner"], row["closed"], row["confirmed"])))
        return found

    def claim(self, session: Session | str) -> None:
        """Declares that this host owns a UDP session; see `RemoteClaims.claim`."""
        self._claims.claim(session)

    def release(self, session: Session | str) -> None:
        """Withdraws this host's claim of a session; see `RemoteClaims.release`."""
        self._claims.release(session)

    # Editors show the summaries above. `help()` and the reference show the whole text.
    claim.__doc__ = RemoteClaims.claim.__doc__
    release.__doc__ = RemoteClaims.release.__doc__

    def drain(self, *, persist: bool = True) -> None:
        """Notifies the POP that this host expects no new sessions, even if no other host serves.

        Like that of the `drain` command, the drain lasts until `undrain` or a reboot.

        Args:
            persist: False lets a restart of the agent end the drain too.
        """
        check_flag("persist", persist)
        self._client.request("drain", persist=bool(persist))

    def undrain(self) -> None:
        """Ends a drain, so that this host expects new sessions again."""
        self._client.request("undrain")

    def events(self) -> EventStream:
        """Returns the agent's events: MemberChanged, Synced and others.

        They begin with a MemberChanged for each active member, and continue with the next event.
        Each process gets all events. Within a process, the streams of this object share one queue.

        The call needs a running agent. A restarted agent lists its peers as suspect or silent until
        their gossip arrives, and reports the missing members before Synced.

        Returns:
            An iterator, also usable with `async for`. After a restart, it continues with all events
            of the new agent, and reports the members that this has not found as LEFT. It raises
            HostError if no agent has replied for a minute, and ends with this object's `with`.

        Raises:
            RuntimeError: a forked child reads a stream that it has inherited.
        """
        with self._feed_locks.setdefault(os.getpid(), threading.RLock()):
            if self._feed is None or self._feed.is_inherited or self._feed.queue.is_closed:
                self._feed = EventFeed(weakref.WeakMethod(self._client.request))
            feed = self._feed

        def check() -> None:  # Through this function, the stream keeps `self` alive.
            if feed.is_inherited:
                raise RuntimeError(f"call events() of {self!r} again after a fork")

        return EventStream(feed.queue, check)


def sync_pauses(timeout_s: float | None) -> Iterator[float]:
    """Yields the pauses between the polls of `wait_synced`, and then raises its TimeoutError."""
    limit_s = SYNC_LIMIT_S if timeout_s is None else timeout_s
    deadline = time.monotonic() + limit_s
    while (left_s := deadline - time.monotonic()) > 0:
        yield min(SYNC_POLL_S, left_s)
    raise TimeoutError(f"the node did not sync within {limit_s} s")
