# SPDX-License-Identifier: BSD-2-Clause
"""Measures the delay that a client sees when the router's ECMP next hops change.

After a change, a connection's next request may arrive through another host. The response time of
that request is compared with the response times on connections that saw no change.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from bisect import bisect
from dataclasses import asdict, dataclass
from typing import Final

from bench.gossip.figures import Effort, Row, percentiles, row
from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.processes import python_command

CONNECTIONS_PER_S: Final = 200
# The two pauses that are used between a connection's first and second request.
YOUNG_S: Final = 0.02  # After this pause, the session has not been announced to other hosts yet.
KNOWN_S: Final = 0.3  # After this pause, all hosts have the session.
CHANGE_S: Final = 0.4
HOSTS: Final = 3
NS_PER_MS: Final = 1e6
REQUEST: Final = b"GET /small HTTP/1.1\r\nHost: vip\r\n\r\n"
HOW: Final = (
    "change: real clients of nginx over a router whose next hops change while a connection rests "
    "between two requests; the time from the second request to the end of its answer, of those "
    "whose router chose another host by then, beside all others of the run."
)


@dataclass(frozen=True, slots=True)
class Plan:
    """The address that the clients connect to, and for how long they open connections."""

    vip: str
    port: int
    seconds: float


@dataclass(frozen=True, slots=True)
class RequestTiming:
    """The timing of a connection's second request.

    Attributes:
        rest_s: the pause between the two requests.
        first_at: the time at which the first response was complete, in ns of CLOCK_MONOTONIC.
        at: the time at which the second request was sent, on the same clock.
        took_ns: the response time of the second request.
    """

    rest_s: float
    first_at: int
    at: int
    took_ns: int


# ---- in the client's namespace ----


async def _request(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(REQUEST)
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    length = int(head.split(b"content-length:")[1].split(b"\r\n")[0])
    await reader.readexactly(length)


async def _connect(plan: Plan, rest_s: float) -> RequestTiming:
    reader, writer = await asyncio.open_connection(plan.vip, plan.port)
    await _request(reader, writer)
    first_at = time.monotonic_ns()
    await asyncio.sleep(rest_s)
    at = time.monotonic_ns()
    await _request(reader, writer)
    took_ns = time.monotonic_ns() - at
    writer.close()
    return RequestTiming(rest_s, first_at, at, took_ns)


async def _clients(plan: Plan) -> list[RequestTiming]:
    running = []
    for number in range(int(plan.seconds * CONNECTIONS_PER_S)):
        running.append(asyncio.create_task(_connect(plan, (YOUNG_S, KNOWN_S)[number % 2])))
        await asyncio.sleep(1 / CONNECTIONS_PER_S)
    return await asyncio.gather(*running)


def main() -> None:
    """Runs the clients, and prints their timings as JSON."""
    timings = asyncio.run(_clients(Plan(**json.loads(sys.argv[1]))))
    sys.stdout.write(json.dumps([asdict(timing) for timing in timings]))


# ---- in the benchmark's process ----


def _change_hops(box: Box, seconds: float) -> list[int]:
    """Removes and restores each next hop, one at a time. Returns the time of each change."""
    done: list[int] = []
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        out = len(done) // 2 % HOSTS + 1
        box.set_next_hops([host for host in box.host_ids if len(done) % 2 or host != out])
        done.append(time.monotonic_ns())
        time.sleep(CHANGE_S)
    return done


def change(effort: Effort, _seed: int) -> list[Row]:
    """Returns one row for sessions that all hosts have, and one for newly opened sessions."""
    with Box(hosts=HOSTS, clients=1) as box:
        box.start_agents(box.host_ids)
        plan = Plan(str(box.vip), box.port, effort.changes_s)
        argv = python_command("bench.gossip.change", json.dumps(asdict(plan)))
        clients = box.start_on_client(1, "asking", argv)
        changes = _change_hops(box, effort.changes_s)
        output = clients.popen.communicate()[0]
    timings = [RequestTiming(**fields) for fields in json.loads(output)]
    return [
        _row(timings, changes, KNOWN_S),
        _row(timings, changes, YOUNG_S, case="opened a moment ago"),
    ]


def _row(timings: list[RequestTiming], changes: list[int], rest_s: float, **labels: str) -> Row:
    """Builds the row for the first responses after a change.

    The samples cover every connection that was idle during a change. They include the connections
    whose packets still arrive at the same host afterwards.
    """
    mine = [timing for timing in timings if timing.rest_s == rest_s]
    moved = [
        timing for timing in mine if bisect(changes, timing.first_at) != bisect(changes, timing.at)
    ]
    stayed = [timing for timing in mine if timing not in moved]
    found, usual = (
        percentiles([timing.took_ns / NS_PER_MS for timing in some]) for some in (moved, stayed)
    )
    return row(
        "change", found["p50"], "ms", "p99 as without a change", **labels, **found,
        usual_p50=usual["p50"], usual_p99=usual["p99"], answers=len(moved), hosts=HOSTS, how=HOW,
    )  # fmt: skip


if __name__ == "__main__":
    main()
