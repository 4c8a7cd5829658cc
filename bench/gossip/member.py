# SPDX-License-Identifier: BSD-2-Clause
"""Runs an agent that claims sessions on command: `python -m bench.gossip.member CONFIG`.

Once synced, the process prints a JSON line with the start and end times of the join, its CPU time,
and whether the join was partial. It then replies to each line on its standard input. A line is a
JSON list of a command name and its numeric arguments.
"""

from __future__ import annotations

import gc
import json
import sys
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

from bench.gossip.memory import own_parts
from pyxdp_gossip.agent.agent import Agent
from pyxdp_gossip.agent.log.handler import Log
from pyxdp_gossip.agent.thread import AgentThread
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.event_records import EventKind, EventRecord
from pyxdp_gossip.gossip.events import SocketEvents

PORTS: Final = 50_000
FIRST_PORT: Final = 1024
FIRST_CLIENT: Final = IPv4Address("10.128.0.0")
CHUNK_SESSIONS: Final = 1000
# The interval between two chunks of claims. It limits claims to 100,000 per second, so that the
# other agents can keep up although all agents share two cores.
CHUNK_INTERVAL_S: Final = 0.01
POLL_S: Final = 0.0005
# The service slot of the claimed sessions, which is that of a UDP service. The sessions have no
# real sockets, so as TCP sessions they would be removed when the agent scans the kernel's sockets.
SLOT: Final = 2


def opens(first: int, count: int) -> bytes:
    """Builds OPEN events for `count` distinct sessions, numbered from `first`."""
    record = EventRecord(EventKind.OPEN, 4, SLOT, 0, 0, 0, 0, bytes(16), time.monotonic_ns())
    made = []
    for number in range(first, first + count):
        address = (FIRST_CLIENT + number // PORTS).packed.ljust(16, b"\0")
        port = FIRST_PORT + number % PORTS
        made.append(record._replace(client_port=port, address=address).pack())
    return b"".join(made)


def absorb(records: bytes) -> Callable[[Agent], None]:
    """Returns a function that passes the events to an agent as if they came from the kernel."""

    def enter(agent: Agent) -> None:
        agent.core.handle_event(SocketEvents(records), time.monotonic_ns())

    return enter


def claim(runner: AgentThread, first: int, count: int) -> int:
    """Claims `count` sessions, at a rate that the other hosts can keep up with."""
    due = time.monotonic()
    for start in range(first, first + count, CHUNK_SESSIONS):
        records = opens(start, min(CHUNK_SESSIONS, first + count - start))
        runner.call(absorb(records))
        due += CHUNK_INTERVAL_S
        time.sleep(max(0.0, due - time.monotonic()))
    return count


_prepared: list[bytes] = []


def prepare(_runner: AgentThread, count: int) -> int:
    """Builds the events for `enter` in advance, so that building them is not measured."""
    _prepared[:] = [
        opens(at, min(CHUNK_SESSIONS, count - at)) for at in range(0, count, CHUNK_SESSIONS)
    ]
    return count


def enter(runner: AgentThread) -> int:
    """Passes the prepared events to the agent as fast as it accepts them."""
    for records in _prepared:
        runner.call(absorb(records))
    return len(_prepared)


def size(runner: AgentThread) -> int:
    """Returns the number of sessions in the IPv4 table."""
    return runner.call(lambda agent: len(agent.dataplane.table4))


def parts(_runner: AgentThread) -> list[int]:
    """Returns this process's resident bytes for each of `memory.PARTS`."""
    return own_parts()


COMMANDS: Final[dict[str, Callable[..., Any]]] = {
    "claim": claim, "enter": enter, "parts": parts, "prepare": prepare, "size": size,
}  # fmt: skip


def join(runner: AgentThread) -> dict[str, Any]:
    """Starts the agent, and waits until it is synced."""
    runner.start()
    begun, cpu_s = time.monotonic_ns(), time.process_time()
    assert runner.agent is not None
    while runner.agent.synced is None:
        if runner.failure:
            raise runner.failure
        time.sleep(POLL_S)
    synced = runner.agent.synced
    return {
        "begun": begun,
        "synced": time.monotonic_ns(),
        "cpu_s": time.process_time() - cpu_s,
        "partial": synced.partial,
    }


def write_reply(reply: object) -> None:
    """Writes one JSON line to the parent process."""
    sys.stdout.write(json.dumps(reply) + "\n")
    sys.stdout.flush()


def main() -> None:
    """Joins the POP, and then executes commands until standard input is closed."""
    gc.freeze()  # Exclude the imported objects from garbage collection, as `pyxdp-gossip run` does.
    runner = AgentThread(Config.load(Path(sys.argv[1])), Log())
    try:
        write_reply(join(runner))
        for line in sys.stdin:
            name, *numbers = json.loads(line)
            write_reply(COMMANDS[name](runner, *numbers))
    finally:
        runner.stop(stay_attached=False)


if __name__ == "__main__":
    main()
