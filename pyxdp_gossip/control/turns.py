# SPDX-License-Identifier: BSD-2-Clause
"""Makes the requests of a host's workers take turns, so that they cannot crowd out other work.

Each kind of request has a queue, of which one request runs at a time. The agent's thread therefore
handles the gossip between any two, and a claim never waits behind searches. The operator's commands
join no queue.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Final

# These requests give the agent work. Others, such as "state", run at once.
QUEUED: Final = (
    "status", "stats", "owner", "session_owner", "drain", "undrain", "claim", "release",
)  # fmt: skip
# The most requests of workers that may wait or run: a call and a reader of events for each of 256
# workers, and half as many again.
WORKERS_REQUESTS_MAX: Final = 768
# A request that computes for longer than Python's switch interval delays the agent's thread at the
# GIL. Its queue then rests for this many times its CPU time.
REST_FACTOR: Final = 3


@dataclass(slots=True)
class Queue:
    """The requests of one kind. The next may begin at `free_at`, by `time.monotonic()`."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    free_at: float = 0.0

    @contextmanager
    def turn(self) -> Iterator[None]:
        with self.lock:
            if (rest_s := self.free_at - time.monotonic()) > 0:
                time.sleep(rest_s)
            began = time.thread_time()
            yield
            if (used_s := time.thread_time() - began) > sys.getswitchinterval():
                self.free_at = time.monotonic() + REST_FACTOR * used_s


class Turns:
    """Holds the queues of one control socket."""

    def __init__(self) -> None:
        self._queues = {name: Queue() for name in QUEUED}
        self._searches = Queue()  # A search of all ports takes far longer than that of one.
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
