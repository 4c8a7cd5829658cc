# SPDX-License-Identifier: BSD-2-Clause
"""Runs the gossip benchmark: throughput, latency, loss, failure detection, joins and idle cost."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from bench.gossip import change, codec, conntrackd, join, latency, life, stream
from bench.gossip.figures import Effort, Row

Measure = Callable[[Effort, int], list[Row]]

PARTS: Final[dict[str, Measure]] = {
    "apply": codec.apply,
    "encode": codec.encode,
    "end_to_end": stream.end_to_end,
    "wire_bytes": stream.wire_bytes,
    "change": change.change,
    "latency": latency.latency,
    "loss": latency.loss,
    "death": life.death,
    "join": join.join,
    "idle": life.idle,
    "conntrackd": conntrackd.conntrackd,
}
NEEDS_ROOT: Final = frozenset(PARTS) - {"apply", "encode"}
SECONDS_PER_MINUTE: Final = 60.0


@dataclass(frozen=True, slots=True)
class Options:
    """The command-line options other than the seed.

    Attributes:
        only: the names of the `PARTS` to run. All parts run if it is empty.
        minutes: the duration of the test that counts live hosts wrongly declared dead, or None for
            the value in `Effort`.
    """

    only: Sequence[str] = ()
    minutes: float | None = None


def with_minutes(effort: Effort, minutes: float | None) -> Effort:
    """Sets the duration of the test that counts live hosts wrongly declared dead.

    During the test, one agent is paused with SIGSTOP for half of the duration, but at most 60 s.
    """
    if minutes is None:
        return effort
    seconds = minutes * SECONDS_PER_MINUTE
    return replace(effort, loaded_s=seconds, stopped_s=min(SECONDS_PER_MINUTE, seconds / 2))


def check(only: Sequence[str]) -> None:
    """Exits if a part is unknown, or if it needs root and this process is not root."""
    unknown = [name for name in only if name not in PARTS]
    if unknown:
        raise SystemExit(f"--only: no part {unknown[0]!r}; the parts are {', '.join(PARTS)}")
    chosen = set(only or PARTS)
    if os.geteuid() != 0 and chosen & NEEDS_ROOT:
        raise SystemExit("network namespaces need root; run it with sudo")


def run(seed: int, effort: Effort | None = None, options: Options | None = None) -> list[Row]:
    """Runs the selected parts in the order of `PARTS`, and returns their rows.

    Each row's `load` is the load average just before its part started. The load is recorded because
    eight agents share the machine's cores, so any other process affects the figures.
    """
    options = options or Options()
    effort = with_minutes(effort or Effort(), options.minutes)
    check(options.only)
    rows: list[Row] = []
    for name, measure in PARTS.items():
        if options.only and name not in options.only:
            continue
        begin = time.monotonic()
        sys.stderr.write(f"gossip: {name} ...\n")
        load = round(os.getloadavg()[0], 2)
        rows += [{**found, "load": load} for found in measure(effort, seed)]
        sys.stderr.write(f"gossip: {name} took {time.monotonic() - begin:.1f} s\n")
    return rows
