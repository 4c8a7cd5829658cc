# SPDX-License-Identifier: BSD-2-Clause
"""Measures the frame rates of several forwarders in short, alternating rounds.

The speed of a virtual machine changes within seconds, and starting a forwarder takes about as long.
So all forwarders are started first, each on its own veth pair, and then get traffic in turn.

Each round records two causes of such changes. A fixed workload shows the speed of each CPU, whose
physical core other guests may share. And the latency between the two CPUs changes when the
hypervisor moves one of them.
"""

from __future__ import annotations

import os
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from rich.progress import track

from bench.harness import programs
from bench.harness.machine import interleaved_order, yardstick
from bench.harness.world import World
from bench.veth.forwarders import Forwarder, Running, Setting
from bench.veth.link import DRAIN_S, HOST, SENDER, VIP, Link, make_frame

# The time that a forwarder may take to start. testpmd takes two seconds, and longer on a loaded
# machine.
START_TIMEOUT_S: Final = 20.0
YARDSTICKS: Final = 9  # Each takes about a millisecond.
POLL_S: Final = 0.01
FIRST_PPS: Final = 10_000.0  # The send rate until the forwarder returns its first frame.
# The send rate of the paced run, as a share of the forwarder's measured maximum rate. That run
# stays below saturation, to check that the forwarder then loses no frame.
PACED_SHARE: Final = 0.7


@dataclass(frozen=True, slots=True)
class Effort:
    """The size and duration of the measurement.

    Attributes:
        sessions: the number of sessions, which must be a power of two.
        warm_up_s: the delay between the first returned frame and the start of the measurement.
    """

    rounds: int = 31
    backlog_rounds: int = 101
    window_s: float = 0.15
    warm_up_s: float = 0.03
    paced_s: float = 1.0
    sessions: int = 1 << 20


QUICK: Final = Effort(
    rounds=1, backlog_rounds=1, window_s=0.1, warm_up_s=0.0, paced_s=0.2, sessions=1 << 12
)


@dataclass(slots=True)
class Measured:
    """The results of one forwarder. Each list has one sample per round.

    Attributes:
        returned: the rate of frames that came back, in Mpps.
        offered: the rate of frames that were sent, in Mpps.
        cpu_ns: the sending threads' CPU time per returned frame.
        looped: the rate of frames that went through the AF_XDP loop, in Mpps.
        core_latency_ns: the time that a cache line took between the two CPUs.
        yardstick_us: the time of a fixed workload on the sender's CPU, and on the second one.
        paced: the frame counts of the paced run.
        missing: the reason why the forwarder cannot run on this machine, or None.
        frame_len: the length of the frames that it gets, in bytes.
    """

    returned: list[float] = field(default_factory=list)
    offered: list[float] = field(default_factory=list)
    cpu_ns: list[float] = field(default_factory=list)
    looped: list[float] = field(default_factory=list)
    core_latency_ns: list[float] = field(default_factory=list)
    yardstick_us: list[list[int]] = field(default_factory=list)
    paced: dict[str, Any] = field(default_factory=dict)
    missing: str | None = None
    frame_len: int = programs.FRAME_BYTES

    @property
    def median(self) -> float:
        return statistics.median(self.returned)


def yardstick_on(cpu: int) -> int:
    """Returns the microseconds that the reference workload currently takes on a CPU."""
    allowed = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {cpu})
    try:
        return round(statistics.median(yardstick() for _ in range(YARDSTICKS)))
    finally:
        os.sched_setaffinity(0, allowed)


@contextmanager
def resumed(running: Running) -> Iterator[None]:
    """Lets a forwarder run, and then suspends it so that it takes no CPU time from the others."""
    running.resume()
    yield
    running.suspend()


class Bench:
    """The setup for a forwarder: the link, the traffic programs and the CPU assignment."""

    def __init__(
        self, world: World, seed: int, effort: Effort, senders: Sequence[int] = ()
    ) -> None:
        self.effort = effort
        self.seed = seed
        cpus = sorted(os.sched_getaffinity(0))
        self._cpus = cpus[0], cpus[-1]
        world.ip(HOST, f"addr add {VIP}/32 dev lo")
        traffic = [programs.load("traffic") for _ in senders or cpus[:1]]
        self.link = Link(world, traffic, senders or cpus[:1])
        self.setting = Setting(world, traffic[0], cpus[-1], effort.sessions, tuple(senders))

    @contextmanager
    def running(self, forwarder: Forwarder, *, forwards: bool = True) -> Iterator[Running]:
        """Creates a new link, starts the forwarder on it, and waits for a frame if it forwards."""
        with (
            self.link.up(
                forwarder.sink,
                self.effort.sessions,
                self.seed,
                forwarder.outer_len,
                forwarder.family,
            ),
            forwarder.start(self.setting) as running,
        ):
            if forwards:
                with resumed(running), self.link.sending(FIRST_PPS):
                    self._wait_for_frames(running)
            yield running

    def _wait_for_frames(self, running: Running) -> None:
        """Waits until the forwarder returns another frame."""
        deadline, before = time.monotonic() + START_TIMEOUT_S, self.link.counts().good
        while self.link.counts().good == before:
            running.check()
            if time.monotonic() > deadline:
                raise RuntimeError(f"no frame came back in {START_TIMEOUT_S:g} s")
            time.sleep(POLL_S)

    def flat_out(self, running: Running, result: Measured) -> None:
        """Measures one round at the maximum send rate."""
        result.core_latency_ns.append(programs.core_latency_ns(*self._cpus))
        with resumed(running), self.link.sending(None):
            self._wait_for_frames(running)
            time.sleep(self.effort.warm_up_s)
            before, looped = self.link.counts(), running.looped()
            time.sleep(self.effort.window_s)
            after, looped = self.link.counts(), running.looped() - looped
        result.yardstick_us.append([yardstick_on(cpu) for cpu in self._cpus])
        returned, took_s = after.good - before.good, after.at_s - before.at_s
        result.returned.append(returned / took_s / 1e6)
        result.looped.append(looped / took_s / 1e6)
        result.offered.append((after.sent - before.sent) / took_s / 1e6)
        result.cpu_ns.append((after.cpu_s - before.cpu_s) * 1e9 / max(1, returned))

    def paced(self, running: Running, mpps: float) -> dict[str, Any]:
        """Sends at a rate below saturation, and returns the frame counts at each stage."""
        with resumed(running):
            time.sleep(DRAIN_S)
            before, begin = self.link.counts(), self._entered_and_dropped(running)
            with self.link.sending(mpps * PACED_SHARE * 1e6):
                time.sleep(self.effort.paced_s)
            time.sleep(DRAIN_S)
            after, end = self.link.counts(), self._entered_and_dropped(running)
        entered, accounted = (now - was for now, was in zip(end, begin, strict=True))
        returned = after.good - before.good
        return {
            "paced_mpps": round((after.sent - before.sent) / self.effort.paced_s / 1e6, 3),
            "paced_offered": after.sent - before.sent,
            "paced_entered": entered,
            "paced_returned": returned,
            "lost_inside": entered - returned - accounted,
        }

    def _entered_and_dropped(self, running: Running) -> tuple[int, int]:
        """Returns the number of frames that entered the forwarder, and the number of known drops.

        The first number is the kernel's count of frames that reached the XDP program. A drop is
        known if the forwarder counted it, or if the sender's ring was full.
        """
        counted = self.link.device_statistics()
        entered = sum(counted[f"rx_queue_{queue}_xdp_packets"] for queue in range(self.link.queues))
        return entered, running.drops() + self.link.tx_dropped()


def measure(
    forwarders: Sequence[Forwarder], seed: int, effort: Effort, senders: Sequence[int] = ()
) -> dict[str, Measured]:
    """Runs all rounds of all available forwarders, and then their paced runs.

    Args:
        senders: a CPU for each queue, if there are several queues.
    """
    results = {
        forwarder.name: Measured(
            missing=forwarder.missing(), frame_len=len(make_frame(forwarder.family)[0])
        )
        for forwarder in forwarders
    }
    present = [forwarder for forwarder in forwarders if not results[forwarder.name].missing]
    with World(SENDER, HOST) as world, ExitStack() as stack:
        started = []
        for number, forwarder in enumerate(present):
            bench = Bench(world.twin(number), seed, effort, senders)
            running = stack.enter_context(bench.running(forwarder))
            started.append((bench, running, results[forwarder.name]))
        turns = interleaved_order(started, effort.rounds)
        for bench, running, result in track(
            turns, "forwarding", auto_refresh=False, transient=True
        ):
            bench.flat_out(running, result)
        for bench, running, result in started:
            result.paced = bench.paced(running, result.median)
    return results
