# SPDX-License-Identifier: BSD-2-Clause
"""Sends to many clients at an even pace, in a thread of its own: a queue would drop a burst."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from pyxdp_gossip.agent.client_packets import ClientPackets
from pyxdp_gossip.agent.idle_time import IdleTime
from pyxdp_gossip.agent.reminders import Due
from pyxdp_gossip.agent.tickler import Tickles
from pyxdp_gossip.dataplane.missed_sessions import Answered
from pyxdp_gossip.gossip.records import EVENT, each_record, key_in

TICKLES_PER_S: Final = 10_000
"""Clients of a round, by all hosts together: 25 Mbit/s of IPv4. All may answer to one host, whose
floods then take a fifth of the default `flood_rate_pps`."""
TICKLES_SHARE: Final = 0.05
"""Of the time that a host spends sending them while a processor is idle; less if less is idle.
A round must not delay the clients that send, because those have their reset at once without us."""
TICKLES_PAUSE_MAX_S: Final = 0.1  # so a saturated host sends to 160 clients a second
REMINDERS_PER_S: Final = 40_000  # clients; two or three packets each
BURST: Final = 16  # clients at a time: up to 64 packets, a quarter of a small RX ring
KEY_BYTES: Final = {4: 8, 6: 24}

Job = Iterator[float]
"""Each step sends a burst, and yields the seconds until the next one."""


def tickle_job(packets: ClientPackets, tickles: Tickles) -> Job:
    """A round of tickles."""
    count, idle = BURST * tickles.shares, IdleTime()
    for family, keys in tickles.keys.items():
        wanted = (key for key in _parts(keys, KEY_BYTES[family]) if key not in tickles.arrived)
        while burst := b"".join(islice(wanted, count)):
            began = time.monotonic()
            packets.tickle_all(family, burst, tickles.services, tickles.share, tickles.shares)
            took, share = time.monotonic() - began, TICKLES_SHARE * min(1, idle.processors())
            pause = min(took / share, TICKLES_PAUSE_MAX_S) if share else TICKLES_PAUSE_MAX_S
            yield max(pause, count / TICKLES_PER_S)


def reminder_job(
    packets: ClientPackets, due: Due, services: bytes, answered: Callable[[int, bytes], Answered]
) -> Job:
    """The reminders that are due. A client that the stack has answered gets its reset again
    instead, or nothing.

    Args:
        services: of `tcp_rows()`.
        answered: `MissedSessions.answered`.
    """
    for remind, records in (
        (packets.tickle_known, due.to_answer),
        (packets.hasten_many, due.to_repeat),
    ):
        sends = {Answered.NO: remind, Answered.ONCE: packets.reset_known}
        for burst in _parts(records, BURST * EVENT.size):
            clients: defaultdict[Answered, bytes] = defaultdict(bytes)
            for record in each_record(burst):
                clients[answered(record[1], key_in(record))] += record
            for state in clients.keys() & sends:
                sends[state](clients[state], services)
            yield BURST / REMINDERS_PER_S


class PacedSender:
    """One job at a time."""

    def __init__(self) -> None:
        self._thread: threading.Thread | None = None
        self._ends = threading.Event()

    @property
    def is_busy(self) -> bool:
        """Whether the last job goes on; the next one must wait until it has ended."""
        return self._thread is not None and self._thread.is_alive()

    def begin(self, job: Job) -> None:
        """Starts the thread."""
        thread = threading.Thread(target=self._run, args=(job,), name="xg-tickles", daemon=True)
        with suppress(RuntimeError):  # a limit of tasks: the clients wait until they send again
            thread.start()
            self._thread = thread

    def _run(self, job: Job) -> None:
        next_at = time.monotonic()
        for pause in job:
            next_at = max(next_at, time.monotonic() - pause) + pause
            if self._ends.wait(max(0, next_at - time.monotonic())):
                return

    def close(self) -> None:
        """Ends the job, and waits for its thread."""
        self._ends.set()
        if self._thread is not None:
            self._thread.join()


def _parts(data: bytes | bytearray, size: int) -> Iterator[bytes]:
    return (bytes(data[at : at + size]) for at in range(0, len(data), size))
