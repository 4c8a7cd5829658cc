# SPDX-License-Identifier: BSD-2-Clause
"""Runs the clients of a production-sized situation, with the same protocol as `crowd.py`.

The plan's first group is the large one. It is split across several processes of `many_clients.c`,
because a process may have only 20,000 file descriptors.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import IO, Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.processes import keep_priority
from pyxdp_gossip.popbox.proxy import SMALL_BYTES
from tests import c_programs
from tests.box.situations.runner.measured import LIMIT_S, Outcome
from tests.box.situations.runner.situation import Clients
from tests.box.situations.traffic.crowd import Crowd, Plan
from tests.box.sockets import VIPS

SOURCE: Final = Path(__file__).with_name("many_clients.c")
# The most clients in one process, which must stay below its limit on file descriptors.
CLIENTS_PER_PROCESS: Final = 16_000
OPENED_PER_S: Final = 6000  # The highest rate of new connections, over all processes.
LAST_S: Final = 20  # The clients' final requests are spread over at least this time by default.
NICENESS: Final = -10
# The number of client addresses per family. Each address provides 60,000 source ports.
ADDRESSES: Final = 32
SOURCES: Final = {
    4: [f"203.0.113.{128 + number}" for number in range(ADDRESSES)],
    6: [f"2001:db8:201::{number + 1:x}" for number in range(ADDRESSES)],
}
NETS: Final = {4: "203.0.113.128/25", 6: "2001:db8:201::/64"}


def route_scripts() -> tuple[str, str]:
    """Returns shell scripts for the router and the client that route `SOURCES` to the client."""
    client, port = names.client_address(1), names.client_port(1)
    near = {4: client.ipv4, 6: client.ipv6}
    router = [f"ip -{n} route add {net} via {near[n]} dev {port}\n" for n, net in NETS.items()]
    clients = [f"ip -{n} route add local {net} dev lo\n" for n, net in NETS.items()]
    clients.append("sysctl -qw net.ipv6.ip_nonlocal_bind=1\n")  # For IPv4 the route is enough.
    return "".join(router), "".join(clients)


def raise_priority() -> None:
    """Raises this process's priority, so that the hosts' CPU load does not delay the clients.

    Real clients have their own CPUs.
    """
    os.setpriority(os.PRIO_PROCESS, 0, NICENESS)
    keep_priority(os.getpid())


def start(group: Clients) -> list[subprocess.Popen[str]]:
    """Starts the processes that run a group of clients."""
    program = c_programs.program(SOURCE, (), "gcc", c_programs.OPTIMIZED)
    processes = []
    for first in range(0, group.count, CLIENTS_PER_PROCESS):
        count = min(CLIENTS_PER_PROCESS, group.count - first)
        numbers = (names.VIP_PORT, SMALL_BYTES, first, count, group.count)
        rate = OPENED_PER_S * count / group.count
        last_s = group.last_s or max(LAST_S, 1.5 * group.pause_s)
        times_s = group.pause_s, last_s, group.patience_s or LIMIT_S
        argv = [program, VIPS[group.family], *numbers, *(round(1000 * s) for s in times_s), rate]
        processes.append(
            subprocess.Popen(
                [str(word) for word in (*argv, *SOURCES[group.family])],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        )
    return processes


def outcomes(name: str, lines: IO[str]) -> Iterator[Outcome]:
    """Parses the measurements that one process prints."""
    for line in lines:
        served, notified, broken, answers, first_owner, silent, *resets = line.split()
        at = [reset.split("@") for reset in resets]
        yield Outcome(
            name,
            int(served) / 1000,
            int(notified) / 1000,
            int(broken),
            [(int(owner) if int(owner) >= 0 else None, int(when) / 1000) for owner, when in at],
            answers=int(answers),
            owner=int(first_owner),
            gave_up=int(served) / 1000 >= LIMIT_S,
            was_silent=silent == "1",
        )


def main() -> None:
    """Reads the plan from the first argument and plays it."""
    plan = Plan(**json.loads(sys.argv[1]))
    group = Clients(**plan.groups[0])
    raise_priority()
    processes = start(group)
    for process in processes:
        assert process.stdout is not None
        if process.stdout.readline() != "ready\n":
            sys.exit("the clients could not connect")  # The C program has printed the cause.
    others = Crowd(replace(plan, groups=plan.groups[1:]))
    print(json.dumps({"event": "ready"}), flush=True)
    sys.stdin.readline()
    others.finish.set()
    for process in processes:
        assert process.stdin is not None
        process.stdin.write("finish\n")
        process.stdin.flush()
    found = [
        asdict(outcome)
        for process in processes
        if process.stdout is not None
        for outcome in outcomes(group.name, process.stdout)
    ]
    print(json.dumps({"event": "result", "outcomes": found + others.outcomes()}), flush=True)


if __name__ == "__main__":
    main()
