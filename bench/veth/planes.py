# SPDX-License-Identifier: BSD-2-Clause
"""Compares the CPU time per stray of the AF_XDP loop and the XDP program, at several packet rates.

These are the data planes "xsk" and "xdp". The sender is this process's main thread. On a veth, the
XDP program and the sink that counts returned frames both run inside the sender's `send` calls. The
result is therefore the time spent in those calls, plus the CPU time of the AF_XDP loop's thread.
"""

from __future__ import annotations

import os
import socket
import time
from dataclasses import dataclass
from typing import Any, Final

from bench.harness.machine import interleaved_order, paired
from bench.harness.world import World
from bench.veth.forwarders import Forwarder, tunnelling
from bench.veth.link import DRAIN_S, HOST, SENDER, SENDER_DEVICE, strays
from bench.veth.rounds import Bench
from bench.veth.rounds import Effort as LinkEffort

XDP: Final = tunnelling("ours-xdp", plane="xdp")
XSK: Final = tunnelling("ours-xsk", plane="xsk")
RETURNED_MIN: Final = 0.99


@dataclass(frozen=True, slots=True)
class Effort:
    """The number and the duration of the rounds, and the rates in frames per second."""

    rounds: int = 5
    window_s: float = 1.0
    sessions: int = 1 << 16
    rates: tuple[int, ...] = (1_000, 27_000, 100_000)


QUICK: Final = Effort(rounds=1, window_s=0.1, sessions=1 << 12, rates=(1_000,))


def send_paced(sender: socket.socket, frames: list[bytes], rate: int) -> int:
    """Sends one frame at a time, and returns the CPU time that the frames cost, in ns."""
    others_before = time.process_time_ns() - time.thread_time_ns()
    due, in_send = time.monotonic_ns(), 0
    for frame in frames:
        due += 10**9 // rate
        while (begin := time.monotonic_ns()) < due:
            pass
        sender.send(frame)
        in_send += time.monotonic_ns() - begin
    return in_send + time.process_time_ns() - time.thread_time_ns() - others_before


def cpu_us_per_stray(bench: Bench, forwarder: Forwarder, effort: Effort) -> list[float]:
    """Runs one round of a forwarder, and returns its result for each rate."""
    found = []
    world = bench.setting.world
    with (
        bench.running(forwarder),
        world.call(SENDER, socket.socket, socket.AF_PACKET, socket.SOCK_RAW) as sender,
    ):
        world.call(SENDER, sender.bind, (SENDER_DEVICE, 0))
        for rate in effort.rates:
            frames = strays(int(rate * effort.window_s), effort.sessions, bench.seed + rate)
            before = bench.link.counts().good
            found.append(send_paced(sender, frames, rate) / len(frames) / 1000)
            time.sleep(DRAIN_S)
            if bench.link.counts().good - before < RETURNED_MIN * len(frames):
                raise RuntimeError(f"{forwarder.name} loses frames at {rate} a second")
    return found


def run(seed: int, effort: Effort | None = None) -> list[dict[str, Any]]:
    """Returns a row for each rate."""
    effort, cpus = effort or Effort(), os.sched_getaffinity(0)
    rounds: dict[Forwarder, list[list[float]]] = {XSK: [], XDP: []}
    with World(SENDER, HOST) as world:
        bench = Bench(world, seed, LinkEffort(sessions=effort.sessions))
        # Pin the sender to the first CPU, because the AF_XDP loop runs on the last one.
        os.sched_setaffinity(0, {min(cpus)})
        try:
            for forwarder in interleaved_order([XSK, XDP], effort.rounds):
                rounds[forwarder].append(cpu_us_per_stray(bench, forwarder, effort))
        finally:
            os.sched_setaffinity(0, cpus)
    xsk, xdp = (zip(*rounds[plane], strict=True) for plane in (XSK, XDP))
    return [
        {
            "what": f"AF_XDP loop, {rate:,} strays a second",
            "unit": "us of CPU per stray",
            **paired(ours, XDP.name, theirs),
        }
        for rate, ours, theirs in zip(effort.rates, xsk, xdp, strict=True)
    ]
