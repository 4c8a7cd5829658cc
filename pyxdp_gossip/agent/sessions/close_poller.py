# SPDX-License-Identifier: BSD-2-Clause
"""Polls the sessions whose close the kernel may not report, in round-robin order.

Before Linux 6.12, no event reports the end of a connection that is older than the host's first
agent. The agent polls 10,000 of them a minute. Until it has found the end, late packets still go to
this host, which resets them.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import islice
from typing import Final

from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.formats import query_frames
from pyxdp_gossip.agent.sessions.claims import close_record, slot_of
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import (
    EVENT,
    KernelView,
    each_record,
    needs_polling_in,
    session_in,
    slot_in,
)
from pyxdp_gossip.session import Service

POLL_BATCH: Final = 64
"""The number of sessions in one batch. Each housekeeping run normally polls one batch.

A batch takes 1 ms, and a full pass over 10,000 sessions takes a minute.
"""
BATCHES_MAX: Final = 32
"""The maximum number of batches in one poll.

A poll continues with another batch if at least half of the sessions in the last batch had closed.
This happens, for example, when a proxy is killed.
"""
# The offset in struct xg_event of the byte that marks a socket whose close must be polled for.
NEEDS_POLLING_AT: Final = 6


class ClosePoller:
    """Tracks sessions that are presumed to be open, and polls the kernel for their close.

    Args:
        find_closed: is called with CLOSE records and the time. It returns the records whose
            session the kernel no longer has.
    """

    def __init__(self, find_closed: Callable[[list[bytes], int], bytes]) -> None:
        self._find_closed = find_closed
        self._live: OrderedDict[bytes, None] = OrderedDict()  # the least recently polled first

    def add(self, records: Iterable[bytes]) -> None:
        """Starts polling the sessions of these records."""
        self._live.update(dict.fromkeys(map(session_in, records)))

    def forget(self, records: bytes) -> None:
        """Stops polling the sessions of these records, because their close was reported."""
        if self._live:
            for record in each_record(records):
                self._live.pop(session_in(record), None)

    def has(self, record: bytes) -> bool:
        """Returns whether the session of a record is being polled."""
        return session_in(record) in self._live

    def sessions(self) -> list[bytes]:
        """Returns the sessions that are being polled, as identifiers from `session_in`."""
        return list(dict.keys(self._live))  # An OrderedDict's own iterator looks up each key.

    def drop_slots(self, slots: Collection[int]) -> None:
        """Stops polling the sessions of removed services."""
        for session in [session for session in self._live if slot_of(session) in slots]:
            del self._live[session]

    def poll(self, now: int) -> bytes:
        """Polls the next sessions, and returns CLOSE records for those that have closed.

        Raises:
            HostError: the kernel refused the query.
        """
        found: list[bytes] = []
        for _ in range(BATCHES_MAX):
            batch = list(islice(self._live, POLL_BATCH))
            if not batch:
                break
            for session in batch:
                self._live.move_to_end(session)
            try:
                ended = self._find_closed([close_record(session, now) for session in batch], now)
            except (HostError, OSError):
                if not any(found):
                    raise
                break  # Return the closes that were already found, so that they are not lost.
            self.forget(ended)
            found.append(ended)
            if 2 * len(ended) < len(batch) * EVENT.size:
                break
        return b"".join(found)


class SocketPoller(ClosePoller):
    """Polls the TCP sockets whose close the sockops program does not report.

    These are:

    * connections that the proxy itself opened;
    * connections whose listener was created outside the program's cgroup;
    * before Linux 6.12, connections that opened before the first agent started.

    For the first two kinds, the program gets no events at all; only their packets are seen.

    Attributes:
        services: maps the slot of each TCP service to that service. The caller sets it.
    """

    def __init__(self, dataplane: Dataplane) -> None:
        super().__init__(self._without_socket)
        self._dataplane = dataplane
        self.services: Mapping[int, Service] = {}

    def add_unreported(self, records: bytes) -> None:
        """Starts polling those sockets of a dump whose close may not be reported."""
        if self._dataplane.reports.is_limited_to_cgroup:
            self.add(each_record(records))
        elif any(records[NEEDS_POLLING_AT :: EVENT.size]):
            self.add(record for record in each_record(records) if needs_polling_in(record))

    def has_socket(self, record: bytes) -> bool | None:
        """Returns whether a session has a socket here, or None if the kernel cannot be queried."""
        (frame,) = query_frames.frames(record, self.services)
        view = self._dataplane.queries.kernel_view
        try:
            return frame is not None and view(frame, slot_in(record)) is not KernelView.ABSENT
        except HostError:
            return None

    def _without_socket(self, records: list[bytes], _now: int) -> bytes:
        """Returns the records whose session has no socket on this host."""
        frames = query_frames.frames(b"".join(records), self.services)
        view = self._dataplane.queries.kernel_view
        try:
            return b"".join(
                record
                for record, frame in zip(records, frames, strict=True)
                if frame and view(frame, slot_in(record)) is KernelView.ABSENT
            )
        except HostError:  # The interface is gone, so the kernel cannot be queried.
            return b""
