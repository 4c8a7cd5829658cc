# SPDX-License-Identifier: BSD-2-Clause
"""Measures how a writer, a second reader and the small pages of a BPF map slow down a lookup.

`bench/csrc/table_sharing.c` does the measurement, on two processors. Each row compares its lookup
time with that of a reader that ran alone in the same rounds.
"""

from __future__ import annotations

import json
import statistics
import subprocess
from typing import Any, Final

from bench.harness import programs
from bench.harness.machine import paired
from pyxdp_gossip._native import buckets_for

ROUNDS: Final = 15
SIZES: Final = (1_000_000, 10_000_000)
ALONE: Final = "alone"
# The highest acceptable cost, relative to a single reader on 2 MiB pages. Two readers together
# should be 1.9 times as fast as one, so each of their lookups may cost 2/1.9 = 1.053 times as much.
TARGETS: Final = {
    ("beside_writer", 1_000_000): 1.1,
    ("beside_reader", 1_000_000): 1.053,
    ("map", 1_000_000): 1.25,
    ("map", 10_000_000): 1.5,
}
BOUND_BY: Final = {
    "beside_writer": "lines that the writer changes come from its processor's cache",
    "beside_reader": "the memory and the cache that both share",
    "small_pages": "TLB misses",
    "map": "TLB misses: the kernel maps an array in 4 KiB pages",
}


def run(seed: int, sizes: tuple[int, ...] = SIZES, rounds: int = ROUNDS) -> list[dict[str, Any]]:
    """Returns four rows for each table size."""
    return [row for entries in sizes for row in measure(entries, seed, rounds)]


def measure(entries: int, seed: int, rounds: int) -> list[dict[str, Any]]:
    """Returns the rows for one table of IPv4 sessions. Half of the lookups are hits."""
    argv = [programs.table_sharing(), entries, buckets_for(entries), rounds, seed]
    output = subprocess.run(
        [str(word) for word in argv], stdout=subprocess.PIPE, text=True, check=True
    ).stdout
    samples = [json.loads(line) for line in output.splitlines()]
    alone = [sample[ALONE] for sample in samples]
    rows = []
    for what, bound_by in BOUND_BY.items():
        ours = [sample[what] for sample in samples]
        row: dict[str, Any] = {
            "what": what.replace("_", " "),
            "entries": entries,
            "unit": "ns per key",
            **paired(ours, "one reader alone", alone),
            "rounds": rounds,
            "bound_by": bound_by,
        }
        if what == "beside_writer":
            rates = [sample["updates_a_s"] for sample in samples]
            row["updates_a_s"] = round(statistics.median(rates))
        if (what, entries) in TARGETS:
            row["target"] = f"ratio <= {TARGETS[what, entries]}"
        rows.append(row)
    return rows
