# SPDX-License-Identifier: BSD-2-Clause
"""Measures a forwarder on two threads, and beside a busy thread, over a veth with two queues.

Run `python -m bench.library.threads` as root, on two free cores. The control for `Forwarder.run`
is a Python loop over `receive_into`, `forward_in_place` and `send_from`.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import threading
import time
from array import array
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from socket import if_nametoindex
from statistics import quantiles
from typing import Final

from bench.harness import programs
from bench.harness.machine import interleaved_order
from bench.harness.world import World, inside
from bench.library.in_place import BURST, forwarder_for
from bench.table.lookup import headers_to
from bench.veth import link
from pyxdp_gossip import Forwarder, XskSocket, XskSockets

SESSIONS, BACKLOG, ROUNDS = 1 << 14, 1 << 14, 21
RATE, SECONDS, PACED_BURST = 100_000, 3, 50
SOL_XDP, XDP_MAX_TX_SKB_BUDGET = 283, 9
OLD_SEND_LIMIT: Final = 32  # Before Linux 6.17, a system call sends at most this many frames.
TCP_FLAGS_AT, SYN = 47, b"\x02"
Step = Callable[[Forwarder, XskSocket, memoryview, float], object]


def three_calls(
    forwarder: Forwarder, socket: XskSocket, places: memoryview, timeout_s: float
) -> None:
    """Forwards until the timeout."""
    deadline = time.monotonic() + timeout_s
    while (left_s := deadline - time.monotonic()) > 0:
        count = socket.receive_into(places, timeout_s=left_s)
        sent = forwarder.forward_in_place(socket.memory, places[: 2 * count])
        socket.send_from(places[: 2 * sent])


STEPS: Final[dict[str, Step]] = {"run": Forwarder.run, "three calls": three_calls}


def new_forwarder() -> Forwarder:
    clients = (link.FIRST_CLIENT + n for n in range(SESSIONS // link.PORTS_PER_CLIENT))
    keys = (client.packed + port + bytes(2) for client in clients for port in link.client_keys())
    return forwarder_for(f"{link.VIP}:{link.PORT}", b"".join(keys), headers_to(2))


def forwarded(forwarder: Forwarder) -> int:
    return forwarder.counters().get("stray_forwarded", 0)


def drain(step: Step, forwarder: Forwarder, socket: XskSocket) -> None:
    places, total = memoryview(array("Q", bytes(16 * BURST))), forwarded(forwarder) + BACKLOG
    while forwarded(forwarder) < total:
        step(forwarder, socket, places, 0.001)


def speedups(step: Step) -> list[float]:
    """Returns each round's time of one thread for two queues' backlogs, over that of two."""
    frames, forwarders = link.strays(BACKLOG, SESSIONS, 1), [new_forwarder(), new_forwarder()]
    times: dict[int, list[float]] = {1: [], 2: []}
    with ExitStack() as stack:
        enter = stack.enter_context
        sockets = list(enter(XskSockets.open("xg0", tcp=link.PORT, frames=4 * BACKLOG)))
        senders = [enter(XskSocket.open("sn0", queue, receive=False)) for queue in (0, 1)]
        pins = (partial(os.sched_setaffinity, 0, {cpu}) for cpu in os.sched_getaffinity(0))
        cores = [enter(ThreadPoolExecutor(1, initializer=next(pins))) for _ in sockets]
        for threads in interleaved_order(list(times), ROUNDS):
            for socket, sender in zip(sockets, senders, strict=True):
                socket.prepare_wait()
                sender.send(frames)
            began = time.monotonic()
            jobs = [
                cores[n % threads].submit(drain, step, forwarders[n], sockets[n]) for n in (0, 1)
            ]
            for job in jobs:
                job.result()
            times[threads].append(time.monotonic() - began)
    return [single / double for single, double in zip(times[1], times[2], strict=True)]


def send_paced() -> None:
    """Sends RATE strays a second, and a SYN of an unknown session after each hundred."""
    frames, (syn,) = link.strays(SESSIONS, SESSIONS, 1), link.strays(1, SESSIONS << 10, 1)
    syn = syn[:TCP_FLAGS_AT] + SYN + syn[TCP_FLAGS_AT + 1 :]
    with XskSocket.open("sn0", 0, receive=False) as sender:
        began = time.monotonic()
        for sent in range(0, RATE * SECONDS, PACED_BURST):
            time.sleep(max(0, began + sent / RATE - time.monotonic()))
            first = sent % (SESSIONS - PACED_BURST)
            sender.send(frames[first : first + PACED_BURST] + [syn] * (sent % 100 == 0))


def keep_busy(stop: threading.Event) -> None:
    while not stop.is_set():
        pass


def lost_share(step: Step, send_limit: int | None) -> float:
    """Returns the share of the strays that is lost beside a busy Python thread."""
    forwarder, places = new_forwarder(), memoryview(array("Q", bytes(16 * BURST)))
    with XskSockets.open("xg0", tcp=link.PORT) as sockets:
        socket, stop = next(iter(sockets)), threading.Event()
        if send_limit:  # This fails only on the kernels that have that limit anyway.
            limit = ctypes.byref(ctypes.c_int(send_limit))
            ctypes.CDLL(None).setsockopt(socket.fileno(), SOL_XDP, XDP_MAX_TX_SKB_BUDGET, limit, 4)
        sender = multiprocessing.get_context("fork").Process(target=send_paced)
        sender.start()
        threading.Thread(target=keep_busy, args=(stop,), daemon=True).start()
        # `is_alive` would release the GIL in each iteration.
        deadline = time.monotonic() + SECONDS + 1
        while time.monotonic() < deadline:
            step(forwarder, socket, places, 0.1)
        stop.set()
        sender.join()
    return 1 - forwarded(forwarder) / (RATE * SECONDS)


def main() -> None:
    if len(os.sched_getaffinity(0)) < 2:
        raise SystemExit("this benchmark needs two CPUs")
    with World("pair") as world, inside(world.namespace("pair")):
        queues = "numtxqueues 2 numrxqueues 2"
        world.ip("pair", f"link add sn0 up {queues} type veth peer name xg0 {queues}")
        world.ip("pair", "link set xg0 up")
        traffic = programs.load("traffic")
        with programs.attached(traffic.program_fd("bench_drop"), if_nametoindex("sn0")):
            for name, step in STEPS.items():
                low, median, high = quantiles(speedups(step))
                print(f"{name}: rate of two threads / one {median:.2f} ({low:.2f} to {high:.2f})")
                new, old = lost_share(step, None), lost_share(step, OLD_SEND_LIMIT)
                print(f"{name}: a busy thread loses {new:.2%}; with the old send limit {old:.2%}")


if __name__ == "__main__":
    main()
