# SPDX-License-Identifier: BSD-2-Clause
"""Runs all clients of a situation in one process, and says what each of them measured.

Run as `python -m tests.box.situations.crowd PLAN` in a client's namespace. Standard output says
`ready` once each client had its first answer or gave up, and `result` at the end, which any line on
standard input brings about: each client asks once more then.
"""

from __future__ import annotations

import json
import sys
import threading
from dataclasses import asdict, dataclass
from typing import Any, Final

from tests.box.situations.clients import Client
from tests.box.situations.situation import Clients
from tests.box.situations.udp_clients import DatagramClient, OneShotClient, QuicAsker

KINDS: Final[dict[str, type[Client]]] = {
    "sends": DatagramClient,
    "sends once": OneShotClient,
    **dict.fromkeys(("speaks QUIC", "roams", "rotates", "migrates"), QuicAsker),
}
"""By habit; all others speak HTTP."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What the process shall do.

    Attributes:
        groups: a `Clients` each, as a dictionary.
        sha256: of each file that is asked for, by its path.
        space: the network namespace that the process is in.
        slow_space: the one behind the slow link.
    """

    groups: list[dict[str, Any]]
    sha256: dict[str, str]
    space: str
    slow_space: str


class Crowd:
    """Starts the clients, and returns once each has had its first answer or has given up.

    Args:
        http: the class of HTTP clients.
    """

    def __init__(self, plan: Plan, http: type[Client] = Client) -> None:
        Client.space, Client.slow_space = plan.space, plan.slow_space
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
        """Waits for the clients' last answers, after `finish` was set."""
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
