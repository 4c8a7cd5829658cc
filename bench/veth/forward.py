# SPDX-License-Identifier: BSD-2-Clause
"""Compares the frames per second that our forwarder and others send back over a veth pair."""

from __future__ import annotations

import os
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from operator import truediv
from typing import Any, Final

from rich.progress import Progress

from bench.harness import programs
from bench.harness.machine import interleaved_order, rounded
from bench.harness.world import World
from bench.veth import kernel_vxlan
from bench.veth.forwarders import FORWARDERS, Forwarder, Running, Setting, tunnelling
from bench.veth.link import DRAIN_S, HOST, SENDER, VIP, Link
from bench.veth.sender import send_method

BOUND_BY: Final = (
    "A veth's NAPI runs on the CPU that transmitted. An XDP plane therefore shares one core with "
    "the sender and the sink: 1/rate is sender + veth twice + program + sink, and the ratio to "
    "xdp-macswap, not the rate, judges the program (memory: 1 M sessions in random order). Live "
    "frames need no skb; where the kernel refuses them, the sender is AF_XDP, which makes one for "
    "each frame and so takes a larger share of the core, and the ratio is closer to 1. AF_XDP "
    "forwarders have the second core and are bound by copy mode: an skb is made for each frame "
    "that is sent. A veth has no zero-copy. kernel-vxlan routes each stray into a VXLAN device, on "
    "the sender's core as an XDP program, or by RPS on the second one; it knows one owner for all "
    "sessions and looks none up."
)
FRAME_LEN: Final = programs.FRAME_BYTES
# The time that a forwarder may take to start. testpmd takes two seconds, and longer on a loaded
# machine.
START_TIMEOUT_S: Final = 20.0
POLL_S: Final = 0.01
FIRST_PPS: Final = 10_000.0  # The send rate until the forwarder returns its first frame.
# The send rate of the paced run, as a share of the forwarder's measured maximum rate. That run
# stays below saturation, to check that the forwarder then loses no frame.
PACED_SHARE: Final = 0.7

# The name of a derived result, which counts only those frames of the forwarder "ours-xsk" that its
# AF_XDP loop forwarded. The XDP program forwarded the rest, because it takes over when the loop
# falls behind.
LOOP: Final = "ours-xsk-loop"
# Each pair is (our forwarder, the forwarder that it is compared with).
COMPARISONS: Final = (
    ("ours-xdp", "xdp-macswap"),
    ("ours-xsk", "testpmd"),
    ("ours-xsk", "xdpsock-like"),
    (LOOP, "testpmd"),
    (LOOP, "xdpsock-like"),
    ("ours-xdp-vxlan", "kernel-vxlan"),
    ("ours-xsk-vxlan", "kernel-vxlan-rps"),
)
TWO_QUEUE_COMPARISONS: Final = (
    ("ours-xdp", "xdp-macswap"),
    ("ours-xsk", "testpmd"),
    (LOOP, "testpmd"),
)
BOUND_BY_TWO: Final = (
    "Two queues: two senders, each on a CPU with a queue, so that a veth's NAPI, the XDP program "
    "and the sink run on both. On two cores the AF_XDP loops, one a queue, share these with the "
    "senders: what two queues gain the senders lose, and only the ratio to a peer says something."
)
# The reason why testpmd is not measured with two queues. A veth reports no combined channels, so
# DPDK concludes that it has only one queue.
ONE_QUEUE: Final = "DPDK's net_af_xdp takes a veth for a device of one queue"
TWO_QUEUES: Final = tuple(
    replace(one, missing=lambda: ONE_QUEUE) if one.name == "testpmd" else one
    for one in FORWARDERS
    if one.name != "xdpsock-like"  # This forwarder supports only one queue.
)
ALL: Final = (
    *FORWARDERS,
    tunnelling("ours-xdp-vxlan", "vxlan", plane="xdp"),
    tunnelling("ours-xsk-vxlan", "vxlan", plane="xsk"),
    *kernel_vxlan.FORWARDERS,
)


@dataclass(frozen=True, slots=True)
class Effort:
    """The size and duration of the measurement.

    Attributes:
        sessions: the number of sessions, which must be a power of two.
        warm_up_s: the delay between the first returned frame and the start of the measurement.
    """

    rounds: int = 7
    window_s: float = 1.0
    warm_up_s: float = 0.4
    paced_s: float = 2.0
    sessions: int = 1 << 20


QUICK: Final = Effort(rounds=1, window_s=0.1, warm_up_s=0.0, paced_s=0.2, sessions=1 << 12)


@dataclass(slots=True)
class Measured:
    """The results of one forwarder. Each list has one sample per round.

    Attributes:
        returned: the rate of frames that came back, in Mpps.
        offered: the rate of frames that were sent, in Mpps.
        cpu_ns: the sending threads' CPU time per returned frame.
        looped: the rate of frames that went through the AF_XDP loop, in Mpps.
        paced: the frame counts of the paced run.
        missing: the reason why the forwarder cannot run on this machine, or None.
    """

    returned: list[float] = field(default_factory=list)
    offered: list[float] = field(default_factory=list)
    cpu_ns: list[float] = field(default_factory=list)
    looped: list[float] = field(default_factory=list)
    paced: dict[str, Any] = field(default_factory=dict)
    missing: str | None = None

    @property
    def median(self) -> float:
        return statistics.median(self.returned)


class Bench:
    """The setup of one run: the link, the traffic programs and the CPU assignment."""

    def __init__(
        self, world: World, seed: int, effort: Effort, senders: Sequence[int] = ()
    ) -> None:
        self.effort = effort
        self.seed = seed
        cpus = sorted(os.sched_getaffinity(0))
        traffic = [programs.load("traffic") for _ in senders or cpus[:1]]
        self.link = Link(world, traffic, senders or cpus[:1])
        self.setting = Setting(world, traffic[0], cpus[-1], effort.sessions, tuple(senders))

    @contextmanager
    def running(self, forwarder: Forwarder) -> Iterator[Running]:
        """Creates a new link and runs the forwarder on it."""
        with (
            self.link.up(forwarder.sink, self.effort.sessions, self.seed, forwarder.outer_len),
            forwarder.start(self.setting) as running,
        ):
            yield running

    def _wait_for_frames(self, running: Running) -> None:
        deadline = time.monotonic() + START_TIMEOUT_S
        while self.link.counts().good == 0:
            running.check()
            if time.monotonic() > deadline:
                raise RuntimeError(f"no frame came back in {START_TIMEOUT_S:g} s")
            time.sleep(POLL_S)

    def flat_out(self, forwarder: Forwarder, result: Measured) -> None:
        """Measures one round at the maximum send rate."""
        with self.running(forwarder) as running, self.link.sending(None):
            self._wait_for_frames(running)
            time.sleep(self.effort.warm_up_s)
            before, looped = self.link.counts(), running.looped()
            time.sleep(self.effort.window_s)
            after, looped = self.link.counts(), running.looped() - looped
        returned, took_s = after.good - before.good, after.at_s - before.at_s
        result.returned.append(returned / took_s / 1e6)
        result.looped.append(looped / took_s / 1e6)
        result.offered.append((after.sent - before.sent) / took_s / 1e6)
        result.cpu_ns.append((after.cpu_s - before.cpu_s) * 1e9 / max(1, returned))

    def paced(self, forwarder: Forwarder, mpps: float) -> dict[str, Any]:
        """Sends at a rate below saturation, and returns the frame counts at each stage."""
        with self.running(forwarder) as running:
            with self.link.sending(FIRST_PPS):
                self._wait_for_frames(running)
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
    bench: Bench, progress: Progress, forwarders: Sequence[Forwarder] = ALL
) -> dict[str, Measured]:
    """Runs all rounds of all available forwarders, and then their paced runs."""
    results = {forwarder.name: Measured(missing=forwarder.missing()) for forwarder in forwarders}
    present = [forwarder for forwarder in forwarders if not results[forwarder.name].missing]
    order = interleaved_order(present, bench.effort.rounds)
    task = progress.add_task("forward", total=len(order) + len(present))
    for forwarder in order:
        progress.update(task, description=f"forward: {forwarder.name}", advance=1)
        bench.flat_out(forwarder, results[forwarder.name])
    for forwarder in present:
        progress.update(task, description=f"forward: {forwarder.name}, paced", advance=1)
        result = results[forwarder.name]
        result.paced = bench.paced(forwarder, result.median)
    return results


def cpu_times(mine: Measured, peer: Measured) -> dict[str, float]:
    """Returns the sending core's CPU time per frame for both forwarders, and the ratio.

    Unlike the frame rate, CPU time is not affected by other load on the machine. It includes the
    whole cost of an XDP forwarder. For an AF_XDP forwarder, it includes only the part of the RX
    path that runs on the sender's core.
    """
    ours_ns, theirs_ns = (statistics.median(measured.cpu_ns) for measured in (mine, peer))
    return {
        "cpu_ns": round(ours_ns, 1),
        "theirs_cpu_ns": round(theirs_ns, 1),
        "cpu_ratio": round(statistics.median(map(truediv, peer.cpu_ns, mine.cpu_ns)), 3),
    }


def figure(value: float) -> float:
    """Rounds to four significant digits, so that 0.0379 Mpps is as precise as 3.794 Mpps."""
    return float(f"{value:.4g}")


def row(
    ours: str, theirs: str, results: dict[str, Measured], effort: Effort, queues: int = 1
) -> dict[str, Any]:
    """Builds the row that compares our forwarder `ours` with the forwarder `theirs`."""
    mine, peer = results[ours], results[theirs]
    fixed = {
        "plane": ours.split("-")[1],
        "forwarder": ours,
        "queues": queues,
        "frame_len": FRAME_LEN,
        "entries": effort.sessions,
        "peer": theirs,
    }
    note = "; ".join(
        f"{name}: {results[name].missing}" for name in (ours, theirs) if results[name].missing
    )
    if note:
        figures = [None if result.missing else figure(result.median) for result in (mine, peer)]
        return {
            **fixed,
            "ours": figures[0],
            "theirs": figures[1],
            "unit": "Mpps",
            "ratio": None,
            "min": None,
            "max": None,
            "rounds": effort.rounds,
            "lost_inside": None,
            "note": note,
        }
    pairs = [a / b for a, b in zip(mine.returned, peer.returned, strict=True)]
    return {
        **fixed,
        "ours": figure(mine.median),
        "theirs": figure(peer.median),
        "unit": "Mpps",
        "ratio": figure(statistics.median(pairs)),
        "min": figure(min(mine.returned)),
        "max": figure(max(mine.returned)),
        "theirs_min": figure(min(peer.returned)),
        "theirs_max": figure(max(peer.returned)),
        "ratio_min": figure(min(pairs)),
        "ratio_max": figure(max(pairs)),
        "offered": figure(statistics.median(mine.offered)),
        "rounds": effort.rounds,
        **cpu_times(mine, peer),
        **mine.paced,
        "theirs_lost_inside": peer.paced["lost_inside"],
        "samples": rounded(mine.returned),
        "theirs_samples": rounded(peer.returned),
    }


def two_senders() -> tuple[int, ...] | None:
    """Returns two CPUs whose frames arrive on different queues of a two-queue veth, or None."""
    cpus = sorted(os.sched_getaffinity(0))
    other = next((cpu for cpu in cpus[1:] if cpu % 2 != cpus[0] % 2), None)
    return None if other is None else (cpus[0], other)


def by_queues(
    world: World, progress: Progress, seed: int, effort: Effort, senders: tuple[int, ...] = ()
) -> list[dict[str, Any]]:
    """Runs the comparisons with one queue, or with a queue for each CPU in `senders`."""
    chosen, pairs = (TWO_QUEUES, TWO_QUEUE_COMPARISONS) if senders else (ALL, COMPARISONS)
    results = measure(Bench(world, seed, effort, senders), progress, chosen)
    whole = results["ours-xsk"]
    results[LOOP] = replace(whole, returned=whole.looped)
    queues = len(senders) or 1
    bound_by = BOUND_BY if queues == 1 else BOUND_BY_TWO
    return [
        {
            **row(ours, theirs, results, effort, queues),
            "bound_by": bound_by,
            "sender": send_method(),
        }
        for ours, theirs in pairs
    ]


def unmeasured_two_queue_rows(effort: Effort) -> list[dict[str, Any]]:
    """Returns placeholder rows for a machine on which two queues cannot be measured."""
    missing = Measured(missing="two senders need an even and an odd CPU")
    results = {name: missing for pair in TWO_QUEUE_COMPARISONS for name in pair}
    return [
        {**row(*pair, results, effort, 2), "bound_by": BOUND_BY_TWO}
        for pair in TWO_QUEUE_COMPARISONS
    ]


def run(seed: int, effort: Effort | None = None) -> list[dict[str, Any]]:
    """Returns a row for each comparison. `seed` determines the order of the sessions."""
    effort = effort or Effort()
    with World(SENDER, HOST) as world, Progress(transient=True) as progress:
        world.ip(HOST, f"addr add {VIP}/32 dev lo")
        rows = by_queues(world, progress, seed, effort)
        senders = two_senders()
        if senders:
            return rows + by_queues(world, progress, seed, effort, senders)
    return rows + unmeasured_two_queue_rows(effort)
