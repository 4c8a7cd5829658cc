# SPDX-License-Identifier: BSD-2-Clause
"""Measures the AF_XDP loop's own time for a stray, on rings in memory.

That time is the same on a NIC with zero-copy, unlike the copies and system calls of a veth.
`bench/csrc/pipeline_alone.c` alternates the loop with one that only copies the outer headers.
"""

from __future__ import annotations

import subprocess
from typing import Any, Final

from bench.harness import programs
from bench.harness.machine import paired
from bench.table.lookup import template_file
from pyxdp_gossip._native import buckets_for

SIZES: Final = (1_000, 100_000, 1_000_000, 10_000_000)
# A minimal frame has 84 bytes with its preamble and gap (IEEE 802.3), and takes 67 ns at 10 Gbit/s.
FRAME_NS: Final = 84 * 8 / 10
BOUND_BY: Final = "instructions while the table fits the cache; then misses of the cache and TLB"


def run(seed: int) -> list[dict[str, Any]]:
    """Returns a row for each number of sessions. `seed` determines their order."""
    return [measure(entries, seed) for entries in SIZES]


def measure(entries: int, seed: int) -> dict[str, Any]:
    with template_file() as headers:
        words = "timed", entries, buckets_for(entries), programs.FRAME_BYTES, headers, seed
        output = subprocess.check_output([programs.pipeline_alone(), *map(str, words)], text=True)
    times = [float(word) for word in output.split()]
    return {
        "what": "loop on rings in memory",
        "entries": entries,
        "unit": "ns per frame",
        **paired(times[0::2], "header copy", times[1::2]),
        "budget_ns": FRAME_NS,
        "rounds": len(times) // 2,
        "bound_by": BOUND_BY,
    }
