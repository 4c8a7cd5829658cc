# SPDX-License-Identifier: BSD-2-Clause
"""Runs all clients of a situation in one process, and reports each client's measurements.

Run it as `python -m tests.box.situations.traffic.crowd PLAN` in a client's namespace. It prints the
event `ready` once each client has received its first response or given up. Any line on standard
input makes each client send a final request, after which the process prints the event `result`.
"""

from __future__ import annotations

import json
import sys
import threading
from dataclasses import asdict, dataclass
from typing import Any, Final

from tests.box.situations.runner.situation import Clients
from tests.box.situations.traffic.clients import Client
from tests.box.situations.traffic.udp_clients import DatagramClient, OneShotClient, QuicRequester

KINDS: Final[dict[str, type[Client]]] = {
    "sends": DatagramClient,
    "sends once": OneShotClient,
    **dict.fromkeys(("speaks QUIC", "roams", "rotates", "migrates"), QuicRequester),
}
"""Maps a habit to its client class. All other habits use the HTTP client."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The input of the clients' process.

    Attributes:
        groups: The `Clients` groups, each as a dictionary.
        sha256: Maps the path of each requested file to its digest.
        spaces: The clients' network namespaces, by number from 1. The process runs in the first.
    """

    groups: list[dict[str, Any]]
    sha256: dict[str, str]
    spaces: list[str]


class Crowd:
    """The running clients. The constructor waits until each has had a response or given up.

    Args:
        http: The class to use for HTTP clients.
    """

    def __init__(self, plan: Plan, http: type[Client] = Client) -> None:
        Client.spaces = plan.spaces
        groups = [Clients(**group) for group in plan.groups]
        chosen = [group for group in groups for _ in range(group.count)]
        self.finish = threading.Event()
        self._clients = [
            KINDS.get(group.habit, http)(group, number, len(chosen), plan.sha256, self.finish)
            for number, group in enumerate(chosen)
        ]
        for client in self._clients:
            client.start()
        for client in self._clients:
            client.ready.wait()

    def outcomes(self) -> list[dict[str, Any]]:
        """Waits for the final responses, and returns the outcomes. Set `finish` first."""
        for client in self._clients:
            client.join()
        return [asdict(client.outcome) for client in self._clients]


def main(http: type[Client] = Client) -> None:
    """Reads the plan from the first argument and plays it."""
    crowd = Crowd(Plan(**json.loads(sys.argv[1])), http)
    print(json.dumps({"event": "ready"}), flush=True)
    sys.stdin.readline()
    crowd.finish.set()
    print(json.dumps({"event": "result", "outcomes": crowd.outcomes()}), flush=True)


if __name__ == "__main__":
    main()
