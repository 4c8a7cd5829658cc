# SPDX-License-Identifier: BSD-2-Clause
"""Counts the instructions, branches and cache misses of one stray with callgrind.

The processor is simulated, so the counts are the same on any machine and under any load. The
simulated processor lacks AVX-512, so the burst lookup uses its AVX2 variant. A prefetch counts as
an instruction but loads nothing, so a cache miss is counted where the cache line is first used.
"""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from bench.harness import programs
from bench.table.lookup import PEER, template_file
from pyxdp_gossip._native import buckets_for

ENTRIES: Final = 1_000_000
FRAMES: Final = (64, 1500)
# The caches of a modern CPU core, each as size in bytes, associativity, and line size in bytes.
CACHES: Final = ("--I1=32768,8,64", "--D1=49152,12,64", "--LL=33554432,16,64")
PARTS: Final = {  # Maps each part to its pipeline_alone mode and the functions that are counted.
    "forward": ("burst", ("xg_forward_burst",)),
    "look up": ("burst", ("xg_session_table_use_burst",)),
    "turn of the loop": ("turn", ("xg_xsk_loop_iterate",)),
}  # fmt: skip
PLAIN: Final = ("plain", ("plain_turn",))
PLAIN_LOOP: Final = "a loop that only sends back"
RTE_LOOK_UP: Final = "rte_ask"
NO_VALGRIND: Final = "no valgrind: `make bench-setup` installs it"


def run(seed: int, entries: int = ENTRIES) -> list[dict[str, Any]]:
    """Returns a row for each part and frame length. `seed` is unused."""
    rows = [measure(part, frame_len, entries) for frame_len in FRAMES for part in PARTS]
    peers = {"look up": _rte(entries), "turn of the loop": _plain_loop()}
    return [row | peers.get(row["what"], {}) for row in rows]


def measure(part: str, frame_len: int, entries: int) -> dict[str, Any]:
    """Returns the row with one part's counts per frame."""
    row = {
        "what": part,
        "entries": entries,
        "frame_bytes": frame_len,
        "unit": "instructions per frame",
    }
    each = _forwarded(*PARTS[part], frame_len, entries)
    if each is None:
        return row | {"value": None, "note": NO_VALGRIND}
    return row | {
        "value": round(each["Ir"], 2),
        "branches": round(each["Bc"] + each["Bi"], 2),
        "mispredicted": round(each["Bcm"] + each["Bim"], 2),
        "loads": round(each["Dr"], 2),
        "stores": round(each["Dw"], 2),
        "lines_missed_l1": round(each["D1mr"] + each["D1mw"], 2),
        "lines_missed_l3": round(each["DLmr"] + each["DLmw"], 2),
    }


def _forwarded(
    how: str, functions: Sequence[str], frame_len: int, entries: int
) -> dict[str, float] | None:
    with template_file() as headers:
        argv = [programs.pipeline_alone(), how, entries, buckets_for(entries), frame_len, headers]
        return _counted(argv, functions)


def _plain_loop() -> dict[str, Any]:
    """Returns the counts of the baseline loop, which touches just one cache line per frame.

    That loop does no lookup.
    """
    each = _forwarded(*PLAIN, min(FRAMES), 1000)
    return _peer_counts(PLAIN_LOOP, each)


def _rte(entries: int) -> dict[str, Any]:
    """Returns the counts of a lookup in DPDK's rte_hash, or {} if it cannot run on this machine."""
    program = programs.rte_alone()
    each = _counted([program, entries], (RTE_LOOK_UP,)) if program else None
    return _peer_counts(PEER, each)


def _peer_counts(peer: str, each: dict[str, float] | None) -> dict[str, Any]:
    if not each:
        return {}
    return {
        "peer": peer,
        "theirs": round(each["Ir"], 2),
        "their_lines_missed_l1": round(each["D1mr"] + each["D1mw"], 2),
        "their_lines_missed_l3": round(each["DLmr"] + each["DLmw"], 2),
    }


def _counted(program: Sequence[object], functions: Sequence[str]) -> dict[str, float] | None:
    """Returns the event counts inside `functions` per item, or None if valgrind is missing.

    The program prints the number of items (frames or keys) that it processed.
    """
    with tempfile.TemporaryDirectory() as folder:
        output = Path(folder) / "callgrind"
        argv = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={output}"]
        argv += ["--cache-sim=yes", "--branch-sim=yes", *CACHES]
        argv += [f"--toggle-collect={name}" for name in functions]
        try:
            done = subprocess.run(
                [*argv, *map(str, program)], capture_output=True, text=True, check=True
            )
        except FileNotFoundError:
            return None
        totals = _totals(output.read_text())
    count = int(done.stdout)
    return {event: total / count for event, total in totals.items()}


def _totals(text: str) -> dict[str, int]:
    """Parses the total of each event from a callgrind output file.

    Source: the valgrind manual, "Callgrind Format Specification".
    """
    found = dict(line.split(": ", 1) for line in text.splitlines() if ": " in line)
    counted = map(int, found["totals"].split())  # callgrind omits zero counts at the line's end.
    return {event: next(counted, 0) for event in found["events"].split()}
