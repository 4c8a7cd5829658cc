# SPDX-License-Identifier: BSD-2-Clause
"""Compares AF_XDP from Python with a plain C loop over libxdp, on the same veth in one run."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from rich.progress import Progress

from bench.harness import programs
from bench.harness.machine import interleaved_order, paired
from bench.harness.world import World
from bench.library import udp_echo, udp_overload, xsk_tasks
from bench.veth.link import HOST, HOST_DEVICE, SENDER, Link
from bench.veth.sender import send_method
from pyxdp_gossip.popbox.commands import in_namespace

PEER: Final = "plain C loop"
# The target for Python's rate relative to the C loop. It applies only to the method "bursts".
TARGET: Final = "ratio >= 0.8"
BOUND_BY: Final = (
    "Copy mode bounds sending: the kernel makes an skb for each frame. Receiving is bound by the "
    "sender, which has the other core; `take` is the receiver's own time, out of a full ring. No "
    "way looks into the packets: what a program does with one comes on top."
)
TIMEOUT_S: Final = 60.0  # The timeout of one measurement. It allows for a loaded machine.


@dataclass(frozen=True, slots=True)
class Effort:
    """The number of rounds, and the duration of each measurement."""

    rounds: int = 7
    window_s: float = 1.0


def measure(world: World, link: Link, seed: int, method: str, task: str, effort: Effort) -> float:
    """Runs one measurement in a new process on a fresh link, and returns its result."""
    arguments = [method, task, "copy", HOST_DEVICE, str(effort.window_s)]
    cpu = max(os.sched_getaffinity(0))
    argv = ["taskset", "-c", str(cpu), sys.executable, "-m", "bench.library.xsk_tasks", *arguments]
    with link.up("bench_sink_plain", 1 << 12, seed, 0):
        command = [*in_namespace(world.namespace(HOST)), *argv]
        if task == "send":
            return _run_measurement(command)
        with link.sending(None):
            return _run_measurement(command)


def _run_measurement(command: list[str]) -> float:
    root = Path(__file__).resolve().parents[2]
    done = subprocess.run(
        command, cwd=root, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
    )
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr}")
    return float(done.stdout)


def run(seed: int) -> list[dict[str, Any]]:
    """Returns the rows of the frames' tasks, and those of the UDP servers."""
    return frame_rows(seed, Effort()) + udp_echo.run() + udp_overload.run()


def frame_rows(
    seed: int, effort: Effort, tasks: Sequence[str] = xsk_tasks.TASKS
) -> list[dict[str, Any]]:
    """Returns a row for each task and each Python method. The measurements are interleaved."""
    programs.plain_tasks()
    names = [(task, method) for task in tasks for method in xsk_tasks.METHODS]
    found: dict[tuple[str, str], list[float]] = {name: [] for name in names}
    with World(SENDER, HOST) as world, Progress(transient=True) as progress:
        link = Link(world, [programs.load("traffic")], sorted(os.sched_getaffinity(0))[:1])
        order = interleaved_order(names, effort.rounds)
        bar = progress.add_task("python", total=len(order))
        for task, method in order:
            progress.update(bar, description=f"python: {task}, {method}", advance=1)
            found[task, method].append(measure(world, link, seed, method, task, effort))
    return [
        {
            "what": task,
            "case": method,
            "unit": "ns per packet" if task == "take" else "kpps",
            **paired(found[task, method], PEER, found[task, PEER]),
            "rounds": effort.rounds,
            **({"target": TARGET} if method == "bursts" and task != "take" else {}),
            "bound_by": BOUND_BY,
            "sender": send_method(),
        }
        for task, method in names
        if method != PEER
    ]
