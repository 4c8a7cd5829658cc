# SPDX-License-Identifier: BSD-2-Clause
"""Compares the CPU time of a UDP echo server on `UdpSocket` with one on an ordinary socket.

The client is an AF_XDP socket on the other core. The kernel receives a datagram in the client's
time, which favours the ordinary socket, because the stack does more there than XDP does.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from array import array
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import cycle, product
from pathlib import Path
from typing import Any, Final

from bench.harness.machine import interleaved_order, paired
from bench.harness.world import World, inside
from bench.library.udp_echo_server import LOOPS, PORT
from bench.veth.link import (
    HOST,
    HOST_ADDRESS,
    HOST_DEVICE,
    HOST_MAC,
    PEER_ADDRESS,
    SENDER,
    SENDER_DEVICE,
    SENDER_MAC,
)
from pyxdp_gossip import XskSockets
from pyxdp_gossip._native.rings import pack_datagram
from pyxdp_gossip.popbox.commands import in_namespace

CLIENT_PORT: Final = 4000
PAYLOAD: Final = bytes(64)
REQUEST: Final = (
    HOST_MAC
    + SENDER_MAC
    + b"\x08\x00"
    + pack_datagram(PEER_ADDRESS.packed, CLIENT_PORT, HOST_ADDRESS.packed, PORT, PAYLOAD, 1500)
)
TIMEOUT_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class Load:
    """The client sends `burst` datagrams, waits for their replies, and pauses."""

    name: str
    burst: int
    interval_s: float
    queues: int
    servers: tuple[str, ...]


# The default receive buffer of an ordinary socket holds such a burst.
LOADS: Final = (
    Load("UDP echo in bursts of 128", 128, 0, 1, ("bursts", "datagrams")),
    Load("UDP echo at 1,000 a second", 1, 0.001, 1, ("datagrams",)),
    Load("UDP echo at 1,000 a second, 16 queues", 1, 0.001, 16, ("datagrams",)),
)


@contextmanager
def linked(queues: int) -> Iterator[tuple[World, XskSockets]]:
    """Yields the namespaces with a veth between them, and the client's sockets."""
    with World(SENDER, HOST) as world:
        like = f"numtxqueues {queues} numrxqueues {queues}"
        peer = f"{HOST_DEVICE} address {HOST_MAC.hex(':')} {like} netns {world.namespace(HOST)}"
        own = f"{SENDER_DEVICE} address {SENDER_MAC.hex(':')} {like}"
        world.ip(SENDER, f"link add {own} type veth peer name {peer}")
        world.ip(SENDER, f"link set {SENDER_DEVICE} up")
        world.ip(HOST, f"link set {HOST_DEVICE} up")
        world.ip(HOST, f"addr add {HOST_ADDRESS}/24 dev {HOST_DEVICE}")
        world.ip(HOST, f"neigh add {PEER_ADDRESS} lladdr {SENDER_MAC.hex(':')} dev {HOST_DEVICE}")
        with (
            inside(world.namespace(SENDER)),
            XskSockets.open(SENDER_DEVICE, udp=CLIENT_PORT) as client,
        ):
            yield world, client


def exchange(client: XskSockets, load: Load, duration_s: float) -> int:
    """Runs the load, and returns the number of replies."""
    places, requests = array("Q", bytes(16 * load.burst)), [REQUEST] * load.burst
    replies, began, queues = 0, time.monotonic(), cycle(client)
    while time.monotonic() - began < duration_s:
        wanted = replies + next(queues).send(requests)
        while replies < wanted:
            if not (count := client.receive_into(places, TIMEOUT_S)):
                raise RuntimeError("the echo server has lost a datagram")
            replies += count
        time.sleep(max(0, began + replies * load.interval_s - time.monotonic()))
    return replies


def measure(
    world: World, client: XskSockets, load: Load, name: tuple[str, str], window_s: float
) -> float:
    """Returns the CPU time of a new server process for each datagram, in microseconds."""
    cpus = os.sched_getaffinity(0)
    module = "bench.library.udp_echo_server"
    argv = ["taskset", "-c", str(max(cpus)), sys.executable, "-m", module, *name]
    command, root = [*in_namespace(world.namespace(HOST)), *argv], Path(__file__).parents[2]
    with subprocess.Popen(command, cwd=root, stdout=subprocess.PIPE) as server:
        try:
            if not (server.stdout and server.stdout.readline()):
                raise RuntimeError(f"the echo server {name} did not start")
            os.sched_setaffinity(0, {min(cpus)})
            exchange(client, load, window_s / 10)
            before = _cpu_ns(server.pid)
            replies = exchange(client, load, window_s)
            return (_cpu_ns(server.pid) - before) / replies / 1000
        finally:
            os.sched_setaffinity(0, cpus)
            server.kill()


def _cpu_ns(pid: int) -> int:
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0])


def run(rounds: int, window_s: float) -> list[dict[str, Any]]:
    """Returns a row for each load, server and event loop.

    Bursts are compared with the better of the two ordinary servers, and the low rates with the
    ordinary server on the same event loop.
    """
    rows = []
    for load in LOADS:
        names = list(product(("ordinary", *load.servers), LOOPS))
        found: dict[tuple[str, str], list[float]] = {name: [] for name in names}
        with linked(load.queues) as (world, client):
            for name in interleaved_order(names, rounds):
                found[name].append(measure(world, client, load, name, window_s))
        best = min(LOOPS, key=lambda loop: sum(found["ordinary", loop]))
        for server, loop in product(load.servers, LOOPS):
            peer = loop if load.interval_s else best
            rows.append(
                {
                    "what": load.name,
                    "case": f"{server}(), {loop}",
                    "unit": "µs of CPU per datagram",
                    **paired(found[server, loop], f"socket, {peer}", found["ordinary", peer]),
                    "rounds": rounds,
                }
            )
    return rows
