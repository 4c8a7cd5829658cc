# SPDX-License-Identifier: BSD-2-Clause
"""Measures a session table lookup against other hash tables, by table size and hit rate.

`bench/csrc/lookup_peers.c` does the measuring, in one process on one core. In each round, all
tables get the same sessions and the same lookup keys. While the table fits in the CPU cache, the
instruction count limits the speed. For a larger table, the limit is the number of cache misses that
the core can serve in parallel. `forward_peers.c` beside it compares whole forwarders.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from ipaddress import IPv4Address
from itertools import product
from typing import Any, Final

from rich.progress import Progress

from bench.harness import programs
from bench.harness.machine import alone, paired
from pyxdp_gossip._native import SessionTable, buckets_for
from pyxdp_gossip.forward.templates import HeaderTemplate

ROUNDS: Final = 15
SIZES: Final = {
    4: (10_000, 100_000, 1_000_000, 10_000_000, 100_000_000),
    6: (10_000, 100_000, 1_000_000, 10_000_000),
}
BUCKET_ENTRIES: Final = 4
LOAD_FACTOR: Final = 0.8  # The load factor for which tables are sized.
OURS, PIPELINE, PEER = "ours", "pipeline", "rte_hash"
SAME_JOB: Final = "forwarder on rte_hash"
COMPARISONS: Final = (OURS, PEER), (PIPELINE, PEER)
NO_EXPIRY: Final = "a table without expiry"
# Maps an address family, or None for mixed traffic, to its tenths of IPv6 sessions and its number
# of services in each family.
MIXES: Final = {4: (0, 1), 6: (10, 1), None: (3, 16)}
FORWARD_SIZES: Final = (10_000, 1_000_000)
# Maps (address family, hit percentage) to the highest acceptable ratio against SAME_JOB.
FORWARD_TARGETS: Final = {
    (4, 100): 0.65,
    (None, 100): 0.72,
    (6, 100): 0.8,
    (4, 0): 0.88,
    (6, 0): 1.15,
}
# The rounds of one process share its pages and its moment on a shared machine, so their spread
# understates that between runs. A forwarder's rounds therefore come from several processes.
PROCESSES: Final = 5
OTHERS: Final = {
    OURS: ("libcuckoo", "ours_avx2", "ours_any", "floor"),
    PIPELINE: ("pipeline_1500", "pipeline_floors"),
}
# Maps (what is measured, address family, entries, hit percentage) to the highest acceptable ratio
# of our time to the peer's.
TARGETS: Final = {
    (OURS, 4, 1_000_000, 50): 0.5,
    (OURS, 4, 10_000_000, 50): 0.5,
    (OURS, 6, 1_000_000, 50): 0.6,
    (PIPELINE, 4, 1_000_000, 100): 1.0,
}
BOUND_BY: Final = "cache misses served at once; instructions while the table fits the cache"
NO_PEER: Final = "no libdpdk-dev: `make bench-setup` installs it"


def run(seed: int, sizes: dict[int, Sequence[int]] | None = None) -> list[dict[str, Any]]:
    """Returns the rows for all address families and table sizes."""
    chosen = sizes or SIZES
    rows: list[dict[str, Any]] = []
    with Progress(transient=True) as progress:
        task = progress.add_task("lookup", total=sum(len(ones) for ones in chosen.values()))
        for family, entries in [(key, row) for key, ones in chosen.items() for row in ones]:
            progress.update(task, description=f"{entries:,} sessions over IPv{family}")
            rows += measure(family, entries, seed)
            progress.advance(task)
        for entries in () if sizes else FORWARD_SIZES:
            progress.update(task, description=f"forwarders with {entries:,} sessions")
            rows += measure_forwarders(entries, seed)
    return rows


def measure_forwarders(
    entries: int, seed: int, *, processes: int = PROCESSES, rounds: int = ROUNDS // PROCESSES
) -> list[dict[str, Any]]:
    """Returns the rows of our forwarder against SAME_JOB, and one for the cost of an expiry."""
    common = {"what": "forward", "entries": entries, "pages": "huge", "unit": "ns per frame"}
    if not (program := programs.forward_peers()):
        return [common | {"value": None, "peer": SAME_JOB, "ratio": None, "note": NO_PEER}]
    times: dict[tuple[int | None, int], list[float]] = {case: [] for case in FORWARD_TARGETS}
    with template_file() as headers:
        for process, (family, percent) in product(range(processes), times):
            argv = [program, entries, *MIXES[family], percent, rounds, seed + process, headers]
            times[family, percent] += map(float, subprocess.check_output([*map(str, argv)]).split())
    rows = []
    for (family, percent), found in times.items():
        ours, theirs, expiring = found[0::3], found[1::3], found[2::3]
        row = common | {"family": family, "hit_percent": percent, "rounds": len(ours)}
        row |= {"bound_by": BOUND_BY} | ({} if family else {"case": "mixed"})
        target = {"target": f"ratio <= {FORWARD_TARGETS[family, percent]}"}
        rows.append(row | paired(ours, SAME_JOB, theirs) | target)
        if (family, percent) == (4, 100):
            rows.append(row | paired(expiring, NO_EXPIRY, ours))
    return rows


def measure(
    family: int, entries: int, seed: int, *, rounds: int = ROUNDS, pages: str = "huge"
) -> list[dict[str, Any]]:
    """Returns the rows for one table, at hit rates of 100, 50 and 0 percent.

    Args:
        pages: "huge" for 2 MiB pages where the kernel provides them, or "small" for 4 KiB pages.
            This is for the other tables. Ours is a BPF array, as in an agent, which needs root.
    """
    buckets = buckets_for(entries)
    with template_file() as headers:
        argv = [programs.lookup_peers(), family, entries, buckets, rounds, seed, pages]
        words = [*map(str, argv), headers]
        output = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True).stdout
    results: dict[int, list[dict[str, Any]]] = {}
    for line in output.splitlines():
        fields = json.loads(line)
        results.setdefault(fields["hit_percent"], []).append(fields)
    bytes_used = SessionTable.required_bytes(family, buckets)
    return [
        {
            "what": "forward" if ours == PIPELINE else "look up",
            "family": family,
            "entries": entries,
            "hit_percent": percent,
            "pages": pages,
            "unit": "ns per frame" if ours == PIPELINE else "ns per key",
            **_figures(ones, ours, peer),
            **_target(family, entries, percent, ours),
            "bytes_per_session": round(bytes_used / entries, 1),
            "bytes_when_full": round(bytes_used / (buckets * BUCKET_ENTRIES * LOAD_FACTOR), 1),
            "rounds": rounds,
            "bound_by": BOUND_BY,
        }
        for percent, ones in results.items()
        for ours, peer in COMPARISONS
        if ours in ones[0]
    ]


def headers_to(host: int) -> HeaderTemplate:
    """Builds the header template for GUE over IPv4 to a host."""
    return HeaderTemplate.build(
        source=IPv4Address("192.0.2.1"), destination=IPv4Address(f"192.0.2.{host}"),
        source_mac=bytes(6), destination_mac=bytes(6), mtu=9000, cookie=bytes(8), tunnel_port=6080,
    )  # fmt: skip


@contextmanager
def template_file() -> Iterator[str]:
    """Writes a header template for strays to a temporary file, and yields its path."""
    with tempfile.NamedTemporaryFile() as file:
        file.write(headers_to(2).pack())
        file.flush()
        yield file.name


def _figures(results: Sequence[dict[str, Any]], ours_is: str, peer: str) -> dict[str, Any]:
    """Returns our figures paired with the peer's, and the median of each candidate in `OTHERS`."""
    ours = [result[ours_is] for result in results]
    others = {
        name: round(statistics.median(result[name] for result in results), 2)
        for name in OTHERS[ours_is]
        if name in results[0]
    }
    if peer not in results[0]:
        return alone(ours) | others | {"peer": peer, "ratio": None, "note": NO_PEER}
    return paired(ours, peer, [result[peer] for result in results]) | others


def _target(family: int, entries: int, percent: int, ours: str) -> dict[str, Any]:
    target = TARGETS.get((ours, family, entries, percent))
    return {"target": f"ratio <= {target}"} if target else {}
