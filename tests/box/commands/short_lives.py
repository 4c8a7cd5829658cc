# SPDX-License-Identifier: BSD-2-Clause
"""Runs clients that open one connection after another, each lasting a second or two.

Run it as `python short_lives.py VIP CLIENTS`. After SIGTERM it prints the number of connections and
their errors as JSON, and exits.
"""

from __future__ import annotations

import http.client
import json
import random
import signal
import sys
import threading
import time

STALL_S = 15.0
REQUESTS = 5
PAUSE_MAX_S = 0.4  # The longest pause between two requests.


class Counts:
    """The totals of all clients."""

    def __init__(self) -> None:
        self.connections = 0
        self.broken: list[str] = []
        self.lock = threading.Lock()


def run_client(vip: str, counts: Counts, ended: threading.Event, source: random.Random) -> None:
    """Runs one client until `ended` is set. The last connection completes its requests."""
    while not ended.is_set():
        connection = http.client.HTTPConnection(vip, 80, timeout=STALL_S)
        why = ""
        try:
            for _ in range(REQUESTS):
                connection.request("GET", "/small")
                answer = connection.getresponse()
                if answer.status != 200 or len(answer.read()) != 200:
                    why = f"status {answer.status}"
                time.sleep(source.uniform(0, PAUSE_MAX_S))
        except (OSError, http.client.HTTPException) as error:
            why = f"{type(error).__name__}: {error}"
        connection.close()
        with counts.lock:
            counts.connections += 1
            if why:
                counts.broken.append(why)


def main() -> None:
    """Runs the clients until SIGTERM, and prints the result."""
    counts, ended = Counts(), threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: ended.set())
    threads = [
        threading.Thread(
            target=run_client, args=(sys.argv[1], counts, ended, random.Random(number))
        )
        for number in range(int(sys.argv[2]))
    ]
    for thread in threads:
        thread.start()
    print(json.dumps({"event": "begun"}), flush=True)
    for thread in threads:
        thread.join()
    result = {"event": "result", "connections": counts.connections, "broken": counts.broken}
    print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
