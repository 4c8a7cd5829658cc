# SPDX-License-Identifier: BSD-2-Clause
"""Measures each forwarder's time for a frame, on one core and without a sender as the limit.

A real-time thread sends a backlog into the veth. The host's XDP program runs inside those system
calls, but a forwarder in user space cannot. The thread then sleeps, and the forwarder drains its RX
ring. A frame's time is the sum of two parts:

* Receiving is the time of the system calls, less the same for an XDP program that only drops.
* Draining lasts until the last frame is back. It includes the far end of the veth, which stands in
  for a NIC's driver.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from bench.harness.machine import interleaved_order, paired
from bench.harness.world import World, inside
from bench.veth import forward, standalone
from bench.veth.forwarders import Forwarder, Running, dropping, tunnelling
from bench.veth.link import HOST, MIXED, SENDER, SENDER_DEVICE, strays
from bench.veth.rounds import START_TIMEOUT_S, Bench, Effort, resumed
from pyxdp_gossip import Umem, XskSocket

FRAMES: Final = 1000  # A backlog fits the RX ring of every forwarder.
BACKLOGS: Final = 4  # A round is the median of these, without the first.
STRIDE: Final = 128  # The distance of two frames in the sender's UMEM.
SLEEP_S: Final = 0.004  # Most backlogs are drained by then.
SPIN: Final = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: sum(range(99999))"
DROP: Final = Forwarder("drop", "bench_sink_plain", dropping)
WITH_MIXED: Final = tuple(
    replace(forwarder, name=f"{forwarder.name}-mixed", family=MIXED)
    for forwarder in (
        tunnelling("ours-xdp", family=MIXED, plane="xdp"),
        tunnelling("ours-xsk", family=MIXED, plane="xsk"),
        *(forwarder for forwarder in forward.ALL if forwarder.name == "testpmd"),
    )
)
ALL: Final = (*forward.ALL, *WITH_MIXED, standalone.DPDK, standalone.PYTHON, standalone.RUN)
# Each pair is (our forwarder, the forwarder that it is compared with).
COMPARISONS: Final = (
    ("ours-xdp", "testpmd"),
    ("ours-xdp-vxlan", "kernel-vxlan"),
    ("ours-xdp-ipv6", "ours-xdp"),
    ("ours-xsk", "testpmd"),
    ("ours-xsk", "xdpsock-like"),
    ("ours-xsk-alone", "testpmd"),
    ("ours-xsk-vxlan", "kernel-vxlan"),
    ("ours-xsk-ipv6", "ours-xsk"),
    ("ours-xdp-mixed", "testpmd-mixed"),
    ("ours-xsk-mixed", "testpmd-mixed"),
    ("ours-xdp", "dpdk-peer"),
    ("ours-xsk", "dpdk-peer"),
    ("ours-xsk-alone", "dpdk-peer"),
    ("ours-run", "dpdk-peer"),
    ("ours-run", "ours-python"),
    ("ours-python", "dpdk-peer"),
    ("ours-python", "testpmd"),
    ("ours-python", "ours-xsk-alone"),
)
BOUND_BY: Final = "one core, which runs the veth's copies, the XDP program and the forwarder"


@dataclass(slots=True)
class Candidate:
    """A running forwarder, the socket that sends to it, and its ns per frame in each round."""

    forwarder: Forwarder
    bench: Bench
    running: Running
    umem: Umem
    sender: XskSocket
    sending: list[float] = field(default_factory=list)
    draining: list[float] = field(default_factory=list)

    def play_round(self, frames: Sequence[bytes]) -> None:
        with resumed(self.running):
            time.sleep(SLEEP_S)  # A process needs the core in order to stop or continue.
            _, *times = (self._time(frames[first::BACKLOGS]) for first in range(BACKLOGS))
        self.sending.append(statistics.median(time_ns for time_ns, _ in times) / FRAMES)
        self.draining.append(statistics.median(time_ns for _, time_ns in times) / FRAMES)

    def _time(self, frames: Sequence[bytes]) -> tuple[int, int]:
        """Returns the ns that it takes to send one backlog, and then to drain it."""
        sender, link = self.sender, self.bench.link
        sender.completion.release(len(sender.completion.peek(FRAMES)))
        self.umem.memory[: FRAMES * STRIDE] = b"".join(frame.ljust(STRIDE) for frame in frames)
        sender.tx.reserve(FRAMES)
        sender.tx.write([(number * STRIDE, len(frame)) for number, frame in enumerate(frames)])
        sender.tx.submit(FRAMES)
        link.expect(FRAMES)
        began = time.monotonic_ns()
        for _ in range(FRAMES):  # One call sends only some of the frames.
            if sender.wakeup():
                break
        sent = time.monotonic_ns()
        for _ in range(round(START_TIMEOUT_S / SLEEP_S)):
            time.sleep(SLEEP_S)
            if (done := link.completed_at_ns()) or self.forwarder is DROP:
                return sent - began, max(0, done - sent)
        raise RuntimeError(f"{self.forwarder.name} loses frames of a backlog")


@contextmanager
def started(bench: Bench, forwarder: Forwarder) -> Iterator[Candidate]:
    with ExitStack() as stack:
        running = stack.enter_context(bench.running(forwarder, forwards=forwarder is not DROP))
        with inside(bench.setting.world.namespace(SENDER)):
            umem = stack.enter_context(Umem(64))
            sender = stack.enter_context(XskSocket(umem, SENDER_DEVICE, 0, mode="copy"))
        yield Candidate(forwarder, bench, running, umem, sender)


@contextmanager
def ahead_of_forwarders() -> Iterator[None]:
    """Runs this thread at real-time priority on the forwarders' core, which never idles.

    A virtual CPU is slow for a while after it has idled, which would favour forwarders that poll.
    """
    cpus = os.sched_getaffinity(0)
    with ExitStack() as stack:
        stack.callback(os.sched_setaffinity, 0, cpus)
        os.sched_setaffinity(0, {max(cpus)})
        argv = [sys.executable, "-c", SPIN]
        spinner = stack.enter_context(subprocess.Popen(argv, start_new_session=True))
        stack.callback(spinner.kill)
        os.sched_setscheduler(spinner.pid, os.SCHED_IDLE, os.sched_param(0))
        # That policy counts only within an autogroup (sched(7)), and testpmd has its own.
        with suppress(FileNotFoundError):
            Path(f"/proc/{spinner.pid}/autogroup").write_text("19")
        stack.callback(os.sched_setscheduler, 0, os.SCHED_OTHER, os.sched_param(0))
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        yield


def measure(forwarders: Sequence[Forwarder], seed: int, effort: Effort) -> dict[str, Candidate]:
    """Plays alternating rounds, in which all forwarders get the same sessions."""
    each = FRAMES * BACKLOGS
    frames = {
        family: strays(effort.backlog_rounds * each, effort.sessions, seed, family)
        for family in (4, 6, MIXED)
    }
    with World(SENDER, HOST) as world, ExitStack() as stack:
        candidates = [
            stack.enter_context(started(Bench(world.twin(number), seed, effort), forwarder))
            for number, forwarder in enumerate((*forwarders, DROP))
        ]
        with ahead_of_forwarders():
            for candidate in interleaved_order(candidates, effort.backlog_rounds):
                first = len(candidate.sending) * each
                candidate.play_round(frames[candidate.forwarder.family][first : first + each])
    return {candidate.forwarder.name: candidate for candidate in candidates}


def run(seed: int, effort: Effort | None = None) -> list[dict[str, Any]]:
    """Returns a row for each comparison."""
    effort = effort or Effort()
    compared = {name for pair in COMPARISONS for name in pair}
    needed = [forwarder for forwarder in ALL if forwarder.name in compared]
    missing = {forwarder.name: forwarder.missing() for forwarder in needed}
    found = measure(
        [forwarder for forwarder in needed if not missing[forwarder.name]], seed, effort
    )

    def times(name: str) -> list[float]:
        parts = found[name].sending, found[DROP.name].sending, found[name].draining
        return [max(1.0, sent - base) + drained for sent, base, drained in zip(*parts, strict=True)]

    def figures(ours: str, peer: str) -> dict[str, Any]:
        if missing[peer]:
            return {"value": None, "peer": peer, "ratio": None, "note": missing[peer]}
        draining = round(statistics.median(found[ours].draining), 1)
        return {**paired(times(ours), peer, times(peer)), "draining_ns": draining}

    return [
        {
            "forwarder": ours,
            "entries": effort.sessions,
            "unit": "ns per frame",
            **figures(ours, peer),
            "rounds": effort.backlog_rounds,
            "bound_by": BOUND_BY,
        }
        for ours, peer in COMPARISONS
    ]
