# SPDX-License-Identifier: BSD-2-Clause
"""Opens new connections at a steady rate, with one HTTP request each, and counts the outcomes.

`Stream` runs this module as a process in a client's namespace. The process writes the events
"progress", "stopped" and "result" as lines of JSON, and stops at the first line of its input.
"""

import asyncio
import json
import re
import select
import socket
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Self

from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.client import emit
from pyxdp_gossip.popbox.crowd import Client
from pyxdp_gossip.popbox.failures import PATIENCE_S
from pyxdp_gossip.popbox.processes import python_command

REQUEST = b"HEAD /small HTTP/1.1\r\nHost: vip\r\n\r\n"
HOST_HEADER = re.compile(rb"x-host: (\d+)", re.IGNORECASE)
RETRANSMITTED_S = 0.9
"""A connection that takes longer to open has probably retransmitted its SYN."""
REPORT_EVERY = 20
TCP_FASTOPEN_CONNECT = 30  # linux/tcp.h


@dataclass(frozen=True, slots=True)
class Plan:
    """The workload.

    Attributes:
        rate: New connections per second.
        timeout_s: A connection fails if it waits this long to open, or for a response.
        hold_s: If it is not 0, each connection sends a second request after this time.
        fast_open: Whether the SYN carries the request, once the client has a cookie (RFC 7413).
    """

    vip: str
    port: int
    rate: float = 200
    timeout_s: float = 5
    hold_s: float = 0
    fast_open: bool = False


@dataclass(slots=True)
class Counts:
    """The outcomes of the connections.

    Attributes:
        failures: Maps "refused", "reset" and "timed out" to their numbers.
        served_by: Maps each host id, as text, to the number of connections that it served.
        delayed: The number of connections that took longer than RETRANSMITTED_S to open.
    """

    opened: int = 0
    delayed: int = 0
    failures: dict[str, int] = field(default_factory=Counter)
    served_by: dict[str, int] = field(default_factory=Counter)

    @property
    def failed(self) -> int:
        return sum(self.failures.values())

    @property
    def refused(self) -> int:
        return self.failures.get("refused", 0)


class Stream:
    """A context manager that runs the process in the namespace of client 1."""

    def __init__(self, box: Box, plan: Plan) -> None:
        self._plan = plan
        argv = python_command("pyxdp_gossip.popbox.stream", json.dumps(asdict(plan)))
        self._client = Client(box.start_on_client(1, "stream", argv))

    def __enter__(self) -> Self:
        self.wait_opened(1)
        return self

    def __exit__(self, *_: object) -> None:
        self._client.stop()

    def wait_opened(self, count: int) -> None:
        """Waits until about `count` further connections have been attempted."""
        self._client.poll()
        for _ in range(0, count, REPORT_EVERY):
            self._client.wait_for("progress")

    def finish(self, before_waiting: Callable[[], object] = lambda: None) -> Counts:
        """Stops opening connections, and waits for the outcomes of the pending ones."""
        self._client.tell(do="finish")
        self._client.wait_for("stopped")
        before_waiting()
        result = self._client.wait_for("result", PATIENCE_S + 3 * self._plan.timeout_s)
        return Counts(**result["counts"])


async def _request(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, plan: Plan) -> str:
    writer.write(REQUEST)
    head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), plan.timeout_s)
    found = HOST_HEADER.search(head)
    return found[1].decode() if found else "unknown"


async def _connect(plan: Plan, counts: Counts) -> None:
    began, writer = time.monotonic(), None
    sock = socket.socket(socket.AF_INET6 if ":" in plan.vip else socket.AF_INET)
    try:
        sock.setblocking(False)
        if plan.fast_open:
            sock.setsockopt(socket.IPPROTO_TCP, TCP_FASTOPEN_CONNECT, 1)
        async with asyncio.timeout(plan.timeout_s):
            await asyncio.get_running_loop().sock_connect(sock, (plan.vip, plan.port))
        reader, writer = await asyncio.open_connection(sock=sock)
        counts.delayed += time.monotonic() - began > RETRANSMITTED_S
        host = await _request(reader, writer, plan)
        if plan.hold_s:
            await asyncio.sleep(plan.hold_s)
            await _request(reader, writer, plan)
        counts.served_by[host] += 1
    except ConnectionRefusedError:
        counts.failures["refused"] += 1
    except TimeoutError:
        counts.failures["timed out"] += 1
    except (OSError, asyncio.IncompleteReadError):
        counts.failures["reset"] += 1
    finally:
        (writer or sock).close()


async def _run(plan: Plan) -> None:
    counts, due = Counts(), time.monotonic()
    async with asyncio.TaskGroup() as connections:
        while not select.select([sys.stdin], [], [], 0)[0]:
            connections.create_task(_connect(plan, counts))
            counts.opened += 1
            if counts.opened % REPORT_EVERY == 0:
                emit({"event": "progress", "broken": counts.failed})
            # After a delay, the stream continues at its rate and does not catch up with a burst.
            due = max(due + 1 / plan.rate, time.monotonic())
            await asyncio.sleep(due - time.monotonic())
        emit({"event": "stopped"})
    emit({"event": "result", "counts": {name: getattr(counts, name) for name in Counts.__slots__}})


if __name__ == "__main__":
    asyncio.run(_run(Plan(**json.loads(sys.argv[1]))))
