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
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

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
    """Has a queue for each of the requests in `names`. Other requests run at once."""

    def __init__(self, names: Iterable[str]) -> None:
        self._queues = {name: Queue() for name in names}
        self._places = threading.BoundedSemaphore(WORKERS_REQUESTS_MAX)

    @contextmanager
    def turn(self, name: str) -> Iterator[None]:
        """Waits until a worker's request may run, or raises RuntimeError if too many wait."""
        if not self._places.acquire(blocking=False):
            raise RuntimeError(f"the agent is already serving {WORKERS_REQUESTS_MAX} calls")
        try:
            if queue := self._queues.get(name):
                with queue.turn():
                    yield
            else:
                yield
        finally:
            self._places.release()
