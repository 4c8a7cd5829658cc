# SPDX-License-Identifier: BSD-2-Clause
"""Compares the frames per second that our forwarder and others send back over a veth pair."""

from __future__ import annotations

import os
import statistics
from dataclasses import replace
from operator import truediv
from typing import Any, Final

from bench.harness.machine import rounded
from bench.veth import kernel_vxlan
from bench.veth.forwarders import FORWARDERS, tunnelling
from bench.veth.rounds import Effort, Measured, measure
from bench.veth.sender import send_method

BOUND_BY: Final = (
    "A veth's NAPI runs on the CPU that transmitted. An XDP plane therefore shares one core with "
    "the sender and the sink: 1/rate is sender + veth twice + program + sink, and the ratio to "
    "xdp-macswap, not the rate, judges the program (memory: 1 M sessions in random order). Live "
    "frames need no skb; where the kernel refuses them, the sender is AF_XDP, which makes one for "
    "each frame and so takes a larger share of the core, and the ratio is closer to 1. AF_XDP "
    "forwarders transmit on the second core, so the first one limits them too, unless the "
    "sender uses live frames. A veth has no zero-copy. kernel-vxlan routes each stray into a "
    "VXLAN device, on the sender's core as an XDP program, or by RPS on the second one; it knows "
    "one owner for all sessions and looks none up."
)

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
    ("ours-xsk-alone", "testpmd"),
    ("ours-xsk-alone", "xdpsock-like"),
    ("ours-xdp-ipv6", "ours-xdp"),
    ("ours-xsk-ipv6", "ours-xsk"),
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
    replace(forwarder, missing=lambda: ONE_QUEUE) if forwarder.name == "testpmd" else forwarder
    for forwarder in FORWARDERS
    if any(forwarder.name in pair for pair in TWO_QUEUE_COMPARISONS)
)
ALL: Final = (
    *FORWARDERS,
    tunnelling("ours-xsk-ipv6", version=6, family=6, plane="xsk"),
    tunnelling("ours-xdp-ipv6", version=6, family=6, plane="xdp"),
    tunnelling("ours-xdp-vxlan", "vxlan", plane="xdp"),
    tunnelling("ours-xsk-vxlan", "vxlan", plane="xsk"),
    *kernel_vxlan.FORWARDERS,
)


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
        "frame_len": mine.frame_len,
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
        "core_latency_ns": mine.core_latency_ns,
        "yardstick_us": mine.yardstick_us,
    }


def two_senders() -> tuple[int, ...] | None:
    """Returns two CPUs whose frames arrive on different queues of a two-queue veth, or None."""
    cpus = sorted(os.sched_getaffinity(0))
    other = next((cpu for cpu in cpus[1:] if cpu % 2 != cpus[0] % 2), None)
    return None if other is None else (cpus[0], other)


def by_queues(seed: int, effort: Effort, senders: tuple[int, ...] = ()) -> list[dict[str, Any]]:
    """Runs the comparisons with one queue, or with a queue for each CPU in `senders`."""
    chosen, pairs = (TWO_QUEUES, TWO_QUEUE_COMPARISONS) if senders else (ALL, COMPARISONS)
    results = measure(chosen, seed, effort, senders)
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
    rows = by_queues(seed, effort)
    if senders := two_senders():
        return rows + by_queues(seed, effort, senders)
    return rows + unmeasured_two_queue_rows(effort)
