# SPDX-License-Identifier: BSD-2-Clause
"""Runs the clients of a chaos run, which log each broken connection and each long wait.

Each record also lists the hosts that still have the connection's socket. Run this module as
`python -m tests.box.chaos.witness PLAN`, with the same protocol as
`tests.box.situations.traffic.crowd`. Each `Incident` is written to standard error as one line of
JSON.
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
from pyxdp_gossip.popbox.namespaces import NETNS_ROOT
from tests.box.situations.runner.judge import ALLOWED_DELAY_S
from tests.box.situations.runner.measured import LIMIT_S, Clock, Outcome
from tests.box.situations.runner.situation import SLOW_PROXY_PORT
from tests.box.situations.traffic import crowd
from tests.box.situations.traffic.clients import Client

LIVE_STATES: Final = ["state", "established", "state", "close-wait"]
LIVE_SOCKETS: Final = ["ss", "-Htn", *LIVE_STATES, "sport", "<=", f":{SLOW_PROXY_PORT}"]
SOCKETS_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Incident:
    """A broken connection, or a long wait of a client.

    Attributes:
        at: The time of the incident, from `time.time()` to match tcpdump's.
        how: "reset", "ended", "refused" or "waited". A wait is logged when it ends.
        group: The name of the client's `Clients` group.
        port: The client's port. No two clients of a run share a port.
        opened: The time at which the connection was opened.
        waited_s: How long the client had been waiting for the response.
        notified_s: How long the client waited until it received a response or an error.
        alive_on: The hosts on which the connection's socket is still open.
    """

    at: float
    how: str
    group: str
    port: int
    opened: float
    waited_s: float
    notified_s: float
    alive_on: list[int]


class Kernels:
    """Lists the hosts' TCP sockets. Concurrent queries share one listing."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._read_at = 0.0
        self._hosts: dict[int, list[int]] = {}

    def alive_on(self, port: int) -> list[int]:
        """Returns the hosts that have a live connection from this client port."""
        queried_at = time.monotonic()
        with self._lock:
            if self._read_at < queried_at:
                self._read_at = time.monotonic()
                self._hosts = self._read()
            return self._hosts.get(port, [])

    @staticmethod
    def _read() -> dict[int, list[int]]:
        box = Client.spaces[0].rpartition("-")[0]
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
    """A clock that logs an incident for each wait longer than `ALLOWED_DELAY_S`."""

    def __init__(self, outcome: Outcome, client: Witness) -> None:
        super().__init__(outcome)
        self._client = client

    def _enter(self) -> None:
        if self.waited_s > ALLOWED_DELAY_S:
            self._client.log_incident("waited")
        super()._enter()


class Witness(Client):
    """An ordinary HTTP client of a situation that also logs its incidents."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        if self._group.is_timed:
            self._clock = WitnessClock(self.outcome, self)
        self._opened_at = 0.0

    def log_incident(self, how: str) -> None:
        """Logs an incident of the current connection, which has the most recently used port."""
        at, port = time.time(), self._ports[(self._opened - 1) % len(self._ports)]
        incident = Incident(
            at,
            how,
            self._group.name,
            port,
            self._opened_at,
            min(self._clock.waited_s, LIMIT_S),
            self._clock.notified_s,
            KERNELS.alive_on(port),
        )
        sys.stderr.write(json.dumps(asdict(incident)) + "\n")

    def _open(self) -> Any:
        self._opened_at = time.time()
        return super()._open()

    def _on_error(self, error: OSError) -> None:
        super()._on_error(error)
        if not isinstance(error, ConnectionResetError):
            is_refused = isinstance(error, ConnectionRefusedError)
            self.log_incident("refused" if is_refused else "ended")

    def _on_reset(self) -> None:
        super()._on_reset()
        self.log_incident("reset")


def read(log: Path) -> list[Incident]:
    """Parses the incidents in the log of the clients' process."""
    lines = log.read_text().splitlines()
    return [Incident(**json.loads(line)) for line in lines if line.startswith("{")]


if __name__ == "__main__":
    crowd.main(Witness)
