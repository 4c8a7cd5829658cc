# SPDX-License-Identifier: BSD-2-Clause
"""Measures the AF_XDP loop's frame rate with different settings, compared with the defaults.

All settings are measured in the same rounds. The burst size and the wake-up mode are not options of
the product, so the benchmark patches them into the classes from which the data path builds its
loops.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from rich.progress import Progress

from bench.harness import compare, machine
from bench.harness.machine import interleaved_order
from bench.harness.world import World
from bench.veth.forwarders import Forwarder, Running, Setting, tunnelling
from bench.veth.link import HOST, SENDER
from bench.veth.rounds import Bench, Effort, Measured
from bench.veth.sender import send_method
from pyxdp_gossip._native import XskLoop
from pyxdp_gossip.agent.dataplane.loops import loop_threads, xsk_loops
from pyxdp_gossip.agent.dataplane.loops.loop_socket import LoopSocket
from pyxdp_gossip.errors import HostError

TARGET: Final = "no setting is faster than the defaults"
BOUND_BY: Final = (
    "Frames that the AF_XDP loop ended, on a veth in copy mode, sent flat out; the XDP program's "
    "own are not among them. In copy mode each turn that sends makes a call, asked for or not: "
    "need_wakeup can gain only where the driver has zero-copy. `defaults again` is the defaults a "
    "second time: what lies within its spread is noise."
)
DEFAULTS: Final = "defaults"
BURSTS: Final = (8, 16, 32)  # The burst sizes that are compared with the default of 64.


class NoNeedWakeupSocket(LoopSocket):
    """A socket that is bound without XDP_USE_NEED_WAKEUP."""

    _need_wakeup_flag = 0


@dataclass(frozen=True, slots=True)
class Variant:
    """A configuration that differs from the defaults in at most one setting.

    Attributes:
        settings: The settings of the data path.
        loop: The keyword arguments for XskLoop.
    """

    name: str
    settings: dict[str, Any]
    loop: dict[str, Any]
    socket: type[LoopSocket] = LoopSocket


VARIANTS: Final = (
    Variant(DEFAULTS, {}, {}),
    Variant("defaults again", {}, {}),
    *(Variant(f"burst {burst}", {}, {"burst": burst}) for burst in BURSTS),
    Variant("busy_poll on", {"busy_poll": True}, {}),
    Variant("need_wakeup off", {}, {"always_kick": True}, NoNeedWakeupSocket),
)


def _forwarder(variant: Variant) -> Forwarder:
    """Returns our AF_XDP forwarder, configured as `variant`."""
    made = tunnelling(variant.name, plane="xsk", **variant.settings)

    @contextmanager
    def start(setting: Setting) -> Iterator[Running]:
        with (
            patch.object(xsk_loops, "XskLoop", partial(XskLoop, **variant.loop)),
            patch.object(loop_threads, "LoopSocket", variant.socket),
            made.start(setting) as running,
        ):
            yield running

    return Forwarder(made.name, made.sink, start, outer_len=made.outer_len)


def measure(bench: Bench, progress: Progress) -> dict[str, Measured]:
    """Runs all rounds. If the kernel refuses a variant, that variant's other rounds are skipped."""
    results = {variant.name: Measured() for variant in VARIANTS}
    order = interleaved_order([_forwarder(variant) for variant in VARIANTS], bench.effort.rounds)
    task = progress.add_task("sweep", total=len(order))
    for forwarder in order:
        result = results[forwarder.name]
        progress.update(task, description=f"sweep: {forwarder.name}", advance=1)
        if result.missing:
            continue
        try:
            # Each round starts its loop anew, because a busy-polling thread cannot be suspended.
            with bench.running(forwarder) as running:
                bench.flat_out(running, result)
        except HostError as error:
            if forwarder.name == DEFAULTS:
                raise
            result.missing = str(error)
    return results


def _frames(measured: Measured) -> list[float]:
    """Returns the frames per second of each round."""
    return [mpps * 1e6 for mpps in measured.looped]


def _is_faster(mine: Sequence[float], defaults: Sequence[float]) -> bool:
    """Returns whether `mine` is significantly faster, by the same test as `bench compare`."""
    interval = compare.interval_of(defaults, mine) if min(*mine, *defaults) > 0 else None
    is_significant = interval is not None and compare.is_significant(
        interval, compare.CHANGE_MIN_PERCENT
    )
    return is_significant and interval is not None and interval.ratio > 1


def row(variant: Variant, results: dict[str, Measured], effort: Effort) -> dict[str, Any]:
    """Returns the row that compares one variant with the defaults."""
    mine, defaults = results[variant.name], results[DEFAULTS]
    fixed = {
        "what": "loop",
        "variant": variant.name,
        "queues": 1,
        "frame_len": mine.frame_len,
        "entries": effort.sessions,
        "unit": "frames/s",
        "rounds": effort.rounds,
        "target": TARGET,
        "bound_by": BOUND_BY,
    }
    if mine.missing:
        empty = {"value": None, "peer": DEFAULTS, "theirs": None, "ratio": None}
        return {**fixed, **empty, "note": f"{variant.name}: {mine.missing}"}
    return {
        **fixed,
        **machine.paired(_frames(mine), DEFAULTS, _frames(defaults)),
        "faster_than_defaults": _is_faster(mine.looped, defaults.looped),
    }


def run(seed: int, effort: Effort | None = None) -> list[dict[str, Any]]:
    """Returns a row for each variant except the defaults. `seed` sets the order of the sessions."""
    effort = effort or Effort(rounds=7, window_s=1.0)
    with World(SENDER, HOST) as world, Progress(transient=True) as progress:
        results = measure(Bench(world, seed, effort), progress)
    return [{**row(variant, results, effort), "sender": send_method()} for variant in VARIANTS[1:]]
