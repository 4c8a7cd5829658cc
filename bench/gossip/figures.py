# SPDX-License-Identifier: BSD-2-Clause
"""Defines the sizes of the gossip benchmark, and turns its samples into rows (no I/O)."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

Row = dict[str, Any]

SHARES: Final = (("p50", 0.50), ("p99", 0.99), ("p999", 0.999), ("max", 1.0))


@dataclass(frozen=True, slots=True)
class Effort:
    """The size and duration of each measurement. Times are in seconds.

    Attributes:
        repeats: the number of samples for measurements that are repeated.
        tables: the sizes, in sessions, of the tables to which records are applied.
        stream_records: the number of opens and closes that one core receives in full datagrams.
        opens: the number of connections in one latency run, opened at `opens_per_s`.
        changes_s: the duration of the test with changing next hops.
        deaths: the number of times that a host is killed.
        loaded_s: the duration of the test that counts live hosts wrongly declared dead.
        stopped_s: the time for which one agent is paused with SIGSTOP during that test.
        joined: the number of sessions in the POP when another host joins.
        live_s: the time for which sessions are opened before, during and after the join.
        idle_hosts: the sizes of the small and the large idle POP.
        tracked: the number of states that conntrackd and our gossip replicate in one burst.
    """

    hosts: int = 8
    repeats: int = 7
    tables: tuple[int, ...] = (1_000_000, 10_000_000)
    stream_records: int = 8_000_000
    wire_records: int = 166_000
    opens: int = 50_000
    opens_per_s: int = 10_000
    changes_s: float = 30.0
    deaths: int = 24
    loaded_s: float = 60.0
    stopped_s: float = 30.0
    joined: int = 1_000_000
    live_s: float = 20.0
    idle_hosts: tuple[int, int] = (4, 100)
    idle_s: float = 10.0
    tracked: int = 100_000


QUICK: Final = Effort(
    hosts=3,
    repeats=1,
    tables=(10_000,),
    stream_records=33_200,
    wire_records=1_660,
    opens=400,
    opens_per_s=1_000,
    changes_s=3.0,
    deaths=1,
    loaded_s=2.0,
    stopped_s=1.0,
    joined=6_000,
    live_s=4.0,
    idle_hosts=(2, 3),
    idle_s=0.5,
    tracked=2_000,
)


def quantile(ordered: Sequence[float], share: float) -> float:
    """Returns the quantile `share` of sorted samples, by the nearest-rank method."""
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


def percentiles(samples: Sequence[float], digits: int = 3) -> Row:
    """Returns p50, p99, p999 and the maximum. Each is None if there are no samples."""
    ordered = sorted(samples)
    return {
        name: round(quantile(ordered, share), digits) if ordered else None for name, share in SHARES
    }


def row(what: str, value: float | None, unit: str, target: str, **more: Any) -> Row:
    """Builds a result row.

    If several rows have the same `what`, pass a `case` for each but the first, to tell them apart.
    """
    figure = value if value is None or isinstance(value, int) else round(value, 3)
    return {"what": what, "value": figure, "unit": unit, "target": target, **more}
