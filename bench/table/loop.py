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
BOUND_BY: Final = "instructions, and the two cache lines of each frame"


def run(seed: int) -> list[dict[str, Any]]:
    """Returns a row for each number of sessions, and one for mixed traffic."""
    return [measure(entries, seed) for entries in SIZES] + [measure(10**6, seed, is_mixed=True)]


def measure(entries: int, seed: int, *, is_mixed: bool = False) -> dict[str, Any]:
    with template_file() as headers:
        how = "mixed" if is_mixed else "timed"
        words = how, entries, buckets_for(entries), programs.FRAME_BYTES, headers, seed
        output = subprocess.check_output([programs.pipeline_alone(), *map(str, words)], text=True)
    times = [float(word) for word in output.split()]
    return {
        "what": "loop with mixed traffic" if is_mixed else "loop on rings in memory",
        "entries": entries,
        "unit": "ns per frame",
        **paired(times[0::2], "header copy", times[1::2]),
        "target": "ratio <= 2.3",
        "budget_ns": FRAME_NS,
        "rounds": len(times) // 2,
        "bound_by": BOUND_BY,
    }
