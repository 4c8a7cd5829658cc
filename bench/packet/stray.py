# SPDX-License-Identifier: BSD-2-Clause
"""Compares the XDP program's whole work on a stray with one lookup in a kernel hash map.

Before each run, `bench/bpf/stray.bpf.c` writes the next session of a shuffled list into the frame.
The time for writing the session is measured in the same rounds, and subtracted from both results.
"""

from __future__ import annotations

import random
import struct
from contextlib import closing
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from socket import htons
from statistics import median
from typing import Any, Final

from bench.harness import programs
from bench.harness.machine import interleaved_order, paired
from bench.table.lookup import headers_to
from pyxdp_gossip._native import pack_key4
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.linux.bpf.libbpf import BpfObject

SEGMENT, SYN, DATAGRAM = "segment of a stray", "SYN of a stray", "UDP datagram of a stray"
FIRST: Final = "first of its session"
LRU, HASH = "LRU_HASH", "HASH"
EMPTY, EMPTY_OURS = EMPTIES = ("bench_empty", "bench_ours_empty")
LOOK_UPS: Final = {LRU: "bench_lru", HASH: "bench_hash"}
VERDICTS: Final = {
    SYN: "syn_forwarded",
    SEGMENT: "stray_forwarded",
    DATAGRAM: "stray_forwarded",
}
ORDERS: Final = ("random", "one session")
TARGET: Final = "ratio <= 0.8"
RESOLUTION_NS: Final = 1.0  # The resolution of the times that BPF_PROG_TEST_RUN reports.
BOUND_BY: Final = (
    "cache lines at random places. A stray reads one of the session table, one flow slot, and "
    "one of the cache of retransmissions; a look-up in a hash map two or more. `raw` includes the "
    "cost of writing the next session into the frame, and for ours of removing the outer headers."
)

# The ids of the hosts that own the sessions. Each has its own header template.
OWNERS: Final = range(2, 18)
CLIENTS: Final = 1 << 24
SESSION: Final = struct.Struct("<4sHH")  # struct session
RUNNING: Final = struct.Struct("<14sxxII4sHxxQ")  # struct running
NEXT_AT, HITS_AT = 16, 32


@dataclass(frozen=True, slots=True)
class Scene:
    """The loaded programs, with tables that all hold the same sessions.

    Attributes:
        running: `struct running`, which the programs read and write.
        frames: Maps each measured packet kind to a frame. The frame's client is overwritten.
        slot: The slot of the frames' service.
        runs: The number of program runs in one measurement.
    """

    plane: Dataplane
    bpf: BpfObject
    running: memoryview
    frames: dict[str, bytes]
    slot: int
    runs: int

    def use(self, sessions: int, first: int = 0) -> None:
        """Makes the programs cycle through the first `sessions` sessions, starting at `first`."""
        struct.pack_into("<II", self.running, NEXT_AT, first, sessions)

    def time_runs(self, name: str) -> float:
        """Returns a program's mean nanoseconds per run, and checks the verdict of every run."""
        before = self._correct_runs(name)
        run = libbpf.run_program(
            self.bpf.program_fd(LOOK_UPS.get(name, "bench_ours" if name in VERDICTS else name)),
            self.frames.get(name, self.any_frame),
            repeat=self.runs,
        )
        counted = self._correct_runs(name) - before
        if run.action != "tx" or counted != (0 if name in EMPTIES else self.runs):
            raise RuntimeError(f"{name}: {counted} of {self.runs} runs ended as they should")
        return float(run.duration_ns)

    @property
    def any_frame(self) -> bytes:
        """A frame for the programs that use only the client's address and port."""
        return next(iter(self.frames.values()))

    def _correct_runs(self, name: str) -> int:
        """Returns how many runs of `name` have had the expected result so far."""
        if name in VERDICTS:
            return self.plane.reports.statistics()[VERDICTS[name]]
        (hits,) = struct.unpack_from("<Q", self.running, HITS_AT)
        return int(hits) if name in LOOK_UPS else 0


def measure(
    plane: Dataplane, frames: dict[str, bytes], vip: IPv4Address, port: int, *,
    slot: int, entries: int, rounds: int, seed: int,
) -> list[dict[str, Any]]:  # fmt: skip
    """Returns the rows for `entries` sessions in random order, and for one repeated session.

    Args:
        frames: Maps SEGMENT, SYN or DATAGRAM to a frame of 60 bytes. All are for the same service.
        slot: The slot of that service.
    """
    sessions = shuffled(entries, seed)
    # The hash maps' capacity is rounded up to the next power of two. Each processor reserves free
    # elements of an LRU map for itself, so a map of exactly `entries` would evict entries before it
    # is full. The extra capacity adds no hash buckets, because the kernel rounds their number up to
    # a power of two anyway.
    capacity = 1 << entries.bit_length()
    sizes = {"order": entries, "flows": capacity, "flows_hash": capacity}
    with closing(programs.load("stray", sizes)) as bpf, closing(plane.maps.load_entry()) as entry:
        with memoryview(bpf.maps["order"].memory()) as order:
            order[: len(sessions)] = sessions
        ours = entry.program_fd("xg_redirect")
        for number, program in enumerate((ours, bpf.program_fd("bench_nothing"))):
            bpf.maps["measured"].update(number.to_bytes(4, "little"), program.to_bytes(4, "little"))
        with memoryview(bpf.maps["running"].memory()) as running:
            scene = Scene(plane, bpf, running, frames, slot, entries)
            ethernet = scene.any_frame[:14]
            RUNNING.pack_into(running, 0, ethernet, 0, entries, vip.packed, htons(port), 0)
            fill(scene, sessions)
            with memoryview(bpf.maps["order"].memory()) as order:
                order[: len(sessions)] = reordered(sessions, seed + 1)
            rows = first_rows(scene, entries, rounds)
            return rows + [
                row for order in ORDERS for row in rows_of(scene, order, entries, rounds)
            ]


def shuffled(entries: int, seed: int) -> bytes:
    """Returns distinct sessions of random clients, as an array of `struct session`."""
    chosen = random.Random(seed).sample(range(CLIENTS << 16), entries)
    return b"".join(
        SESSION.pack((0x0A000000 | number >> 16).to_bytes(4, "big"), number & 0xFFFF, 0)
        for number in chosen
    )


def reordered(sessions: bytes, seed: int) -> bytes:
    """Returns the sessions in another order.

    A hash map allocates its elements sequentially. Lookups in the order of insertion would read
    them from end to end, which the CPU's prefetcher makes unrealistically fast.
    """
    records = [sessions[at : at + SESSION.size] for at in range(0, len(sessions), SESSION.size)]
    random.Random(seed).shuffle(records)
    return b"".join(records)


def fill(scene: Scene, sessions: bytes) -> None:
    """Inserts the sessions into our table and into the kernel's hash maps."""
    plane = scene.plane
    for host in OWNERS:
        plane.owners.activate(host)
        plane.peers.set_template(host, headers_to(host))
    for number, (client, port_be, _) in enumerate(SESSION.iter_unpack(sessions)):
        key = pack_key4(client, htons(port_be), scene.slot)
        plane.table4.put(key, OWNERS[number % len(OWNERS)])
    run = libbpf.run_program(scene.bpf.program_fd("bench_fill"), scene.any_frame, repeat=scene.runs)
    if run.action != "tx":
        raise RuntimeError("the maps do not take all sessions")


def first_rows(scene: Scene, entries: int, rounds: int) -> list[dict[str, Any]]:
    """Returns the row for the first stray of each session, as after a change of ECMP next hops.

    Each round uses sessions that no earlier round has used.
    """
    (what,) = scene.frames.keys() - {SYN}
    part = replace(scene, runs=entries // rounds)
    names = [what, LRU, *EMPTIES]
    raw: dict[str, list[float]] = {name: [] for name in names}
    for name in interleaved_order(names, rounds):
        scene.use(entries, first=len(raw[name]) * part.runs)
        raw[name].append(part.time_runs(name))
    return [{**row_of(what, raw, "random", entries), "what": f"{what}, {FIRST}"}]


def rows_of(scene: Scene, order: str, entries: int, rounds: int) -> list[dict[str, Any]]:
    """Returns the rows for one order of the sessions. A first pass warms the caches."""
    scene.use(entries if order == "random" else 1)
    names = [*scene.frames, *LOOK_UPS, *EMPTIES]
    for name in names:
        scene.time_runs(name)
    raw: dict[str, list[float]] = {name: [] for name in names}
    for name in interleaved_order(names, rounds):
        raw[name].append(scene.time_runs(name))
    return [row_of(what, raw, order, entries) for what in (*scene.frames, HASH)]


def row_of(what: str, raw: dict[str, list[float]], order: str, entries: int) -> dict[str, Any]:
    """Returns the row for `what`. `raw` maps each program to its time in each round."""
    return {
        "what": what,
        "order": order,
        "entries": entries,
        "unit": "ns per packet",
        **paired(net_of(raw, what), LRU, net_of(raw, LRU)),
        "raw": median(raw[what]),
        "theirs_raw": median(raw[LRU]),
        "rounds": len(raw[what]),
        **({"target": TARGET} if what in VERDICTS and order == "random" else {}),
        "bound_by": BOUND_BY,
    }


def net_of(raw: dict[str, list[float]], name: str) -> list[float]:
    """Returns each round's time minus the setup overhead, but at least the timer resolution."""
    empty = raw[EMPTY_OURS if name in VERDICTS else EMPTY]
    return [max(whole - less, RESOLUTION_NS) for whole, less in zip(raw[name], empty, strict=True)]
