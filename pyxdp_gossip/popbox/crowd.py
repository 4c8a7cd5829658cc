# SPDX-License-Identifier: BSD-2-Clause
"""Controls the client processes of a box, and counts the outcomes of their connections."""

import json
import queue
import threading
import time
from collections import Counter
from collections.abc import Collection
from dataclasses import asdict, dataclass
from typing import Any, Self

from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.client import Outcome, Plan
from pyxdp_gossip.popbox.failures import PATIENCE_S, BoxError
from pyxdp_gossip.popbox.processes import Process, python_command

REQUEST_INTERVAL_S = 0.2
DOWNLOAD_PER_CONNECTIONS = 10
"""One in this many connections is a long download. Most real traffic is small requests."""


@dataclass(frozen=True, slots=True)
class Tally:
    """Counts of connections by outcome. `broken` excludes connections whose owner was dead."""

    connections: int
    broken: int
    broken_owner_died: int
    wrong_bytes: int
    requests: int
    bytes: int
    reasons: dict[str, int]


def tally(outcomes: Collection[Outcome]) -> Tally:
    """Counts the outcomes.

    A connection that broke before its first response has no known owner, and counts in `broken`.
    """
    broken = [outcome for outcome in outcomes if outcome.broken is not None]
    with_live_owner = [outcome for outcome in broken if not outcome.owner_died]
    return Tally(
        connections=sum(max(1, outcome.opened) for outcome in outcomes),
        broken=len(with_live_owner),
        broken_owner_died=len(broken) - len(with_live_owner),
        wrong_bytes=sum(outcome.wrong_bytes for outcome in outcomes),
        requests=sum(outcome.requests for outcome in outcomes),
        bytes=sum(outcome.bytes for outcome in outcomes),
        reasons=dict(Counter(str(outcome.broken) for outcome in with_live_owner)),
    )


class Client:
    """Sends commands to one client process, and receives the process's events."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._events: queue.SimpleQueue[dict[str, Any] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()
        self.broken = 0

    def _read(self) -> None:
        """Queues events until the process closes its output, so that the pipe never fills up."""
        pipe = self._process.popen.stdout
        assert pipe is not None  # The process was started with pipes.
        try:
            for line in pipe:
                self._events.put(json.loads(line))
        except ValueError:
            if not pipe.closed:  # `Process.reap` closes it, whether or not all of it was read.
                raise
        self._events.put(None)

    def wait_for(self, name: str, timeout_s: float = PATIENCE_S) -> dict[str, Any]:
        """Waits for the next event with this name, and returns it.

        Any progress event that arrives in the meantime updates `broken`.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                event = self._events.get(timeout=max(0.0, deadline - time.monotonic()))
            except queue.Empty:
                raise BoxError(
                    f"{self._process.name}: no {name} event after {timeout_s:g} s"
                ) from None
            if event is None:
                raise BoxError(f"{self._process.name} exited: {self._process.log_tail()}")
            if event["event"] == "progress":
                self.broken = event["broken"]
            if event["event"] == name:
                return event

    def poll(self) -> int:
        """Returns the latest count of broken connections, including those with a dead owner."""
        while not self._events.empty():
            event = self._events.get()
            if event is None:
                raise BoxError(f"{self._process.name} exited: {self._process.log_tail()}")
            self.broken = event.get("broken", self.broken)
        return self.broken

    def tell(self, **command: object) -> None:
        """Sends one command to the process, as a line of JSON."""
        pipe = self._process.popen.stdin
        assert pipe is not None  # The process was started with pipes.
        try:
            pipe.write(json.dumps(command).encode() + b"\n")
            pipe.flush()
        except BrokenPipeError:
            raise BoxError(f"{self._process.name} exited: {self._process.log_tail()}") from None

    def stop(self) -> None:
        self._process.reap()
        self._thread.join()


class Crowd:
    """All clients of a box. Their connections are spread evenly over the client namespaces.

    Args:
        connections: The number of connections that are open at a time.
        requests_each: The number of requests after which a connection is replaced, or 0 for never.
        first_port: The first source port in each namespace, or None to let the kernel choose.
    """

    def __init__(
        self,
        box: Box,
        connections: int,
        seed: int,
        requests_each: int = 0,
        first_port: int | None = None,
    ) -> None:
        self._clients: list[Client] = []
        count = len(box.client_ids)
        for index, client in enumerate(box.client_ids):
            share = connections // count + (index < connections % count)
            plan = Plan(
                vip=box.vip,
                port=box.port,
                connections=share,
                downloads=share // DOWNLOAD_PER_CONNECTIONS,
                seed=seed * 1000 + client,
                interval_s=REQUEST_INTERVAL_S,
                small_sha256=box.content.small_sha256,
                long_sha256=box.content.long_sha256,
                requests_each=requests_each,
                first_port=first_port,
            )
            argv = python_command("pyxdp_gossip.popbox.client", json.dumps(asdict(plan)))
            self._clients.append(Client(box.start_on_client(client, "crowd", argv)))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for client in self._clients:
            client.stop()

    def wait_ready(self) -> None:
        """Waits until each connection has received its first response or is broken."""
        for client in self._clients:
            client.wait_for("ready")

    def wait_report(self) -> None:
        """Waits for a new progress event from each client. Earlier events do not count."""
        self.broken_so_far()
        for client in self._clients:
            client.wait_for("progress")

    def broken_so_far(self) -> int:
        return sum(client.poll() for client in self._clients)

    def host_died(self, host: int) -> None:
        """Notifies the clients that `host` will never respond. Call this after `Box.kill_host`."""
        for client in self._clients:
            client.tell(do="died", host=host)

    def finish(self) -> Tally:
        """Sends one more request on every connection, and returns the counts of the outcomes."""
        for client in self._clients:
            client.tell(do="finish")
        outcomes: list[Outcome] = []
        for client in self._clients:
            result = client.wait_for("result")
            outcomes += [Outcome(**outcome) for outcome in result["connections"]]
        return tally(outcomes)
