# SPDX-License-Identifier: BSD-2-Clause
"""Compares the CPU time of UDP servers on AF_XDP with that of servers on an ordinary socket."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Any, Final

from bench.harness.machine import interleaved_order, paired
from bench.harness.world import World
from bench.library.udp_clients import QUERY, Client, busy, http3, many, one_time, paced, relayed
from bench.library.udp_echo_server import BATCHING, CLAIMING, NGINX, PROXY
from bench.library.udp_host import Host, serving, taking_turns
from bench.veth.link import HOST, SENDER

# The rounds are short, so that both sides of a ratio see the machine at the same speed.
ROUNDS, WINDOW_S = 41, 0.1
LONG_ROUNDS, LONG_FACTOR = 5, 25  # With a node, a round lasts two leases, to include their cost.
WARM_UP_SHARE: Final = 0.2  # Each window follows a warm-up of this share of its length.
SHORT, LONG = bytes(64), bytes(1200)
LARGE_BURST: Final = 224  # A veth's ring holds 256 frames.
NODE_BURST: Final = 128  # This leaves room on that ring for a node's usual gossip.
SMALL_BURST: Final = 64  # A socket's default send buffer holds this many long replies.

ORDINARY: Final = "socket, uvloop"
BURSTS: Final = "bursts(), asyncio", "bursts(), uvloop"
DATAGRAMS: Final = "datagrams(), asyncio", "datagrams(), uvloop"
TRANSPORTS: Final = "transport, asyncio", "transport, uvloop"


@dataclass(frozen=True, slots=True)
class Load:
    """A client, and the servers that are compared with `peer` under its load."""

    name: str
    client: Callable[[Host], Client]
    servers: tuple[str, ...]
    application: str = "echo"
    queues: int = 1
    has_node: bool = False
    peer: str = ORDINARY


BUSY: Final = Load(
    f"UDP echo in bursts of {LARGE_BURST}",
    partial(busy, payload=SHORT, burst=LARGE_BURST),
    (*BURSTS, *DATAGRAMS, *TRANSPORTS, BATCHING),
)
ONE_TIME: Final = Load(
    "UDP echo, one-time clients",
    partial(one_time, payload=SHORT, burst=SMALL_BURST),
    (BURSTS[1], TRANSPORTS[1]),
)
ONE_TIME_LONG: Final = Load(
    "UDP echo, one-time clients, 1,200 bytes",
    partial(one_time, payload=LONG, burst=SMALL_BURST),
    ONE_TIME.servers,
)
DNS: Final = Load(
    "dnslib", partial(one_time, payload=QUERY, burst=SMALL_BURST), (TRANSPORTS[1],), "dns"
)
HTTP3: Final = Load("aioquic", partial(http3, connections=16), (TRANSPORTS[1],), "http3")
# A mostly idle server spends its time in the event loop, so both sides must have the same one.
SPARSE: Final = Load(
    "UDP echo at 1,000 a second", partial(paced, payload=SHORT, interval_s=0.001), DATAGRAMS[1:]
)
SPARSE_ASYNCIO: Final = replace(SPARSE, servers=DATAGRAMS[:1], peer="socket, asyncio")
SPARSE_QUEUES: Final = replace(SPARSE, name=f"{SPARSE.name}, 16 queues", queues=16)
THOUSAND, MANY = (
    Load(
        f"UDP echo with a node, {clients:,} clients",
        partial(many, payload=SHORT, burst=NODE_BURST, clients=clients, rate_pps=100_000),
        servers,
        has_node=True,
    )
    for clients, servers in ((1000, BURSTS[1:]), (20_000, (*ONE_TIME.servers, CLAIMING)))
)
ONE_TIME_NODE: Final = Load(
    "UDP echo with a node, one-time clients", ONE_TIME.client, ONE_TIME.servers, has_node=True
)
RELAY: Final = Load(
    "UDP proxy, 500 clients",
    partial(relayed, payload=SHORT, burst=SMALL_BURST, clients=500),
    (PROXY,),
    has_node=True,
    peer=NGINX,
)
LOADS: Final = (
    THOUSAND,
    MANY,
    ONE_TIME_NODE,
    RELAY,
    BUSY,
    ONE_TIME,
    ONE_TIME_LONG,
    DNS,
    HTTP3,
    SPARSE,
    SPARSE_ASYNCIO,
    SPARSE_QUEUES,
)

TARGETS: Final = {
    **{(BUSY.name, server, ORDINARY): "ratio <= 0.25" for server in BURSTS},
    (BUSY.name, TRANSPORTS[1], ORDINARY): "ratio <= 0.588",
    (THOUSAND.name, BURSTS[1], ORDINARY): "ratio <= 0.35",
    **{(MANY.name, server, ORDINARY): "ratio <= 0.5" for server in ONE_TIME.servers},
    (ONE_TIME_NODE.name, TRANSPORTS[1], ORDINARY): "ratio <= 0.9",
    (ONE_TIME.name, BURSTS[1], ORDINARY): "ratio <= 0.25",
    (RELAY.name, PROXY, NGINX): "ratio <= 1.2",
}


@dataclass(frozen=True, slots=True)
class Round:
    """The host's CPU time for each request, and the datagrams that its stack sent for each."""

    cpu_us: float
    sent_by_stack: float


def exchange(client: Client, duration_s: float) -> int:
    """Runs a client for at least one burst, and returns the number of replies."""
    deadline, replies = time.monotonic() + duration_s, next(client)
    while time.monotonic() < deadline:
        replies += next(client)
    return replies


def measure(host: Host, client: Client, window_s: float) -> Round:
    """Measures one round of a server."""
    with taking_turns():
        exchange(client, window_s * WARM_UP_SHARE)
        cpu_ns, sent = host.cpu_ns(), host.sent_by_stack()
        replies = exchange(client, window_s)
        cpu_ns, sent = host.cpu_ns() - cpu_ns, host.sent_by_stack() - sent
    return Round(cpu_ns / replies / 1000, sent / replies)


def rounds_of(load: Load, rounds: int, window_s: float) -> dict[str, list[Round]]:
    """Starts all servers of a load, and measures them in turn.

    The first round is discarded. With a node the second is too, because the first claims and leases
    of all clients take longer than one round.
    """
    warm_ups = 2 if load.has_node else 1
    found: dict[str, list[Round]] = {name: [] for name in (load.peer, *load.servers)}
    with World(SENDER, HOST) as world, ExitStack() as stack:
        hosts = {
            name: stack.enter_context(
                serving(world, number, load.application, name, load.queues, has_node=load.has_node)
            )
            for number, name in enumerate(found)
        }
        clients = {name: load.client(host) for name, host in hosts.items()}
        for name in chain([*hosts] * warm_ups, interleaved_order(list(hosts), rounds)):
            found[name].append(measure(hosts[name], clients[name], window_s))
    return {name: some[warm_ups:] for name, some in found.items()}


def row_of(load: Load, server: str, peer: str, found: dict[str, list[Round]]) -> dict[str, Any]:
    """Returns the row that compares two servers."""
    ours, theirs = ([sample.cpu_us for sample in found[name]] for name in (server, peer))
    target = TARGETS.get((load.name, server, peer))
    return {
        "what": load.name,
        "case": server,
        "unit": f"µs of CPU per {'request' if load is HTTP3 else 'datagram'}",
        **paired(ours, peer, theirs),
        "rounds": len(ours),
        "sent_by_stack": round(
            statistics.mean(sample.sent_by_stack for sample in found[server]), 3
        ),
        **({"target": target} if target else {}),
    }


def run(
    rounds: int = ROUNDS, window_s: float = WINDOW_S, loads: Sequence[Load] = LOADS
) -> list[dict[str, Any]]:
    """Returns a row for each load and server. `bursts()` is compared with `recvmmsg` too."""
    rows = []
    for load in loads:
        if load.has_node:
            found = rounds_of(load, min(rounds, LONG_ROUNDS), window_s * LONG_FACTOR)
        else:
            found = rounds_of(load, rounds, window_s)
        rows += [row_of(load, server, load.peer, found) for server in load.servers]
        if BATCHING in found:
            rows += [row_of(load, server, BATCHING, found) for server in BURSTS]
    return rows
