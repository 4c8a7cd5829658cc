# SPDX-License-Identifier: BSD-2-Clause
"""The clients of a run of chaos: each writes down its broken connections and its long waits, and
what the hosts' kernels say of them.

Run as `python -m tests.box.chaos.witness PLAN`, as `tests.box.situations.crowd`; each `Incident` is
a line of JSON on standard error.
"""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.leftovers import NETNS_ROOT
from tests.box.situations import crowd
from tests.box.situations.clients import Client
from tests.box.situations.judge import LATER_S
from tests.box.situations.measured import LIMIT_S, Clock, Outcome
from tests.box.situations.situation import SLOW_PROXY_PORT

LIVE_STATES: Final = ["state", "established", "state", "close-wait"]
LIVE_SOCKETS: Final = ["ss", "-Htn", *LIVE_STATES, "sport", "<=", f":{SLOW_PROXY_PORT}"]
SOCKETS_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Incident:
    """A connection that broke, or a client that waited long.

    Attributes:
        at: when (`time.time()`, as tcpdump has it).
        how: "reset", "ended", "refused" or "waited", which is written at the end of the wait.
        group: the name of its `Clients`.
        port: the client's; no two clients of a run share one.
        opened: when the connection was.
        waited_s: since the client needed the answer.
        told_s: the same until any word came.
        alive_on: the hosts whose kernels have the connection's socket open.
    """

    at: float
    how: str
    group: str
    port: int
    opened: float
    waited_s: float
    told_s: float
    alive_on: list[int]


class Kernels:
    """The hosts' TCP sockets, read once for all clients that ask at the same time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._read_at = 0.0
        self._hosts: dict[int, list[int]] = {}

    def alive_on(self, port: int) -> list[int]:
        """The hosts that have a live connection with this port of a client."""
        asked = time.monotonic()
        with self._lock:
            if self._read_at < asked:
                self._read_at = time.monotonic()
                self._hosts = self._read()
            return self._hosts.get(port, [])

    @staticmethod
    def _read() -> dict[int, list[int]]:
        box = Client.space.rpartition("-")[0]
        hosts: dict[int, list[int]] = {}
        for path in NETNS_ROOT.glob(f"{box}-h*"):
            argv = [*in_namespace(path.name), *LIVE_SOCKETS]
            done = subprocess.run(argv, capture_output=True, text=True, timeout=SOCKETS_TIMEOUT_S)
            for line in done.stdout.splitlines():
                port = int(line.split()[-1].rpartition(":")[2])
                hosts.setdefault(port, []).append(int(path.name.rpartition("-h")[2]))
        return hosts


KERNELS: Final = Kernels()


class WitnessClock(Clock):
    """Tells its client of each wait that the promise would not allow."""

    def __init__(self, outcome: Outcome, client: Witness) -> None:
        super().__init__(outcome)
        self._client = client

    def _enter(self) -> None:
        if self.waited_s > LATER_S:
            self._client.write_down("waited")
        super()._enter()


class Witness(Client):
    """A client as in any situation, that writes down what happens to it."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        if self._group.is_timed:
            self._clock = WitnessClock(self.outcome, self)
        self._opened_at = 0.0

    def write_down(self, how: str) -> None:
        """One incident; the last port that was used is that of the connection."""
        at, port = time.time(), self._ports[(self._opened - 1) % len(self._ports)]
        incident = Incident(
            at,
            how,
            self._group.name,
            port,
            self._opened_at,
            min(self._clock.waited_s, LIMIT_S),
            self._clock.told_s,
            KERNELS.alive_on(port),
        )
        sys.stderr.write(json.dumps(asdict(incident)) + "\n")

    def _open(self) -> Any:
        self._opened_at = time.time()
        return super()._open()

    def _was_told(self, error: OSError) -> None:
        super()._was_told(error)
        if not isinstance(error, ConnectionResetError):
            is_refused = isinstance(error, ConnectionRefusedError)
            self.write_down("refused" if is_refused else "ended")

    def _was_reset(self) -> None:
        super()._was_reset()
        self.write_down("reset")


def read(log: Path) -> list[Incident]:
    """The incidents in the log of such a process."""
    lines = log.read_text().splitlines()
    return [Incident(**json.loads(line)) for line in lines if line.startswith("{")]


if __name__ == "__main__":
    crowd.main(Witness)
