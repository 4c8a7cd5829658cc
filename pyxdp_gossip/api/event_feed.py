# SPDX-License-Identifier: BSD-2-Clause
"""Copies the events of an agent in another process into a local queue, across its restarts."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from pyxdp_gossip.api.client import TIMEOUT_S
from pyxdp_gossip.api.event_log import decode
from pyxdp_gossip.api.events import EventQueue, EventsLost, NodeEvent
from pyxdp_gossip.api.members import MemberChanged, MemberState, Synced
from pyxdp_gossip.errors import GossipError

RESTART_LIMIT_S: Final = 60.0  # The feed fails if no agent has replied for this long.
RETRY_S: Final = 0.5
# The pause after each reply, so that a burst of events costs the agent few requests.
BATCH_S: Final = 0.05


class EventFeed:
    """Fills `queue` from a thread until that queue is closed. It begins with the active members.

    Args:
        request: sends a request to the agent. It is a weak reference, so that the thread does not
            keep a forgotten `RemoteNode` alive.

    Raises:
        HostError: no agent replies.
    """

    def __init__(self, request: Callable[[], Callable[..., Any] | None]) -> None:
        self._request = request
        self._process = os.getpid()
        self._cursor: dict[str, Any] = {}
        self._active: dict[int, MemberChanged] = {}  # The last change of each active member.
        self._unconfirmed: set[int] = set()  # Only an earlier agent has reported these members.
        self.queue = EventQueue()
        self._read()
        threading.Thread(target=self._run, name="xg-events", daemon=True).start()

    @property
    def is_inherited(self) -> bool:
        """Whether the caller is a forked child of the process that created the feed."""
        return os.getpid() != self._process

    def _run(self) -> None:
        give_up_at = None
        # Under gevent, this thread is a greenlet, which a forked child inherits.
        while not (self.queue.is_closed or self.is_inherited):
            try:
                self._read()
                give_up_at = None
            except GossipError as error:
                give_up_at = give_up_at or time.monotonic() + RESTART_LIMIT_S
                if time.monotonic() >= give_up_at:
                    self.queue.close(error)
            time.sleep(RETRY_S if give_up_at else BATCH_S)

    def _read(self) -> None:
        if (request := self._request()) is None:
            self.queue.close()
            return
        # With a cursor, the agent waits for an event, so the node's own timeout may be too short.
        reply = request("events", TIMEOUT_S if self._cursor else None, **self._cursor)
        if reply["log"] != self._cursor.get("log"):
            self._unconfirmed = set(self._active)
        self._cursor = {"log": reply["log"], "position": reply["position"]}
        events = list(filter(None, map(decode, reply["events"])))
        for event in events:
            if isinstance(event, Synced):
                self._report_departures()
            self._put(event)
        if events and isinstance(events[0], EventsLost):  # The lost events may include `Synced`.
            self._report_departures()

    def _report_departures(self) -> None:
        """Reports the members that the new agent has not found during its join."""
        for host in sorted(self._unconfirmed):
            self._put(replace(self._active[host], state=MemberState.LEFT))

    def _put(self, event: NodeEvent) -> None:
        if isinstance(event, MemberChanged):
            self._unconfirmed.discard(event.host)
            self._active[event.host] = event
            if not event.state.active:
                del self._active[event.host]
        self.queue.put(event)
