# SPDX-License-Identifier: BSD-2-Clause
"""Makes the requests of a host's workers take turns, so that they cannot crowd out other work.

Each kind of request has a queue, of which one request runs at a time. The agent's thread therefore
handles the gossip between any two, and a claim never waits behind searches. The operator's commands
join no queue.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import Final

from pyxdp_gossip.linux.cpu_budget import CpuBudget
from pyxdp_gossip.units import NS_PER_S

# These requests give the agent work. Others, such as "state", run at once.
QUEUED: Final = (
    "status", "stats", "owner", "session_owner", "drain", "undrain", "claim", "release",
)  # fmt: skip
# The most requests of workers that may wait or run: a call and a reader of events for each of 256
# workers, and half as many again.
WORKERS_REQUESTS_MAX: Final = 768
QUEUE_SHARE: Final = 1 / 4  # The requests of one queue take at most this share of the time.


class Queue(CpuBudget):
    """The requests of one kind."""

    def _rest_ns(self, cost_ns: int) -> int:
        # A request within Python's switch interval does not delay the agent's thread at the GIL.
        return super()._rest_ns(cost_ns) if cost_ns > sys.getswitchinterval() * NS_PER_S else 0


class Turns:
    """Holds the queues of one control socket."""

    def __init__(self) -> None:
        self._queues = {name: Queue(QUEUE_SHARE) for name in QUEUED}
        self._searches = Queue(QUEUE_SHARE)  # Searching all ports takes far longer than one.
        self._places = threading.BoundedSemaphore(WORKERS_REQUESTS_MAX)

    @contextmanager
    def turn(self, request: Mapping[str, object]) -> Iterator[None]:
        """Waits until a worker's request may run, or raises RuntimeError if too many wait."""
        name = str(request.get("do"))
        queue = (
            self._searches if name == "owner" and "port" not in request else self._queues.get(name)
        )
        if not self._places.acquire(blocking=False):
            raise RuntimeError(f"the agent is already serving {WORKERS_REQUESTS_MAX} calls")
        try:
            with queue.turn() if queue else nullcontext():
                yield
        finally:
            self._places.release()
