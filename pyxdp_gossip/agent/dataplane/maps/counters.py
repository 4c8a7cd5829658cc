# SPDX-License-Identifier: BSD-2-Clause
"""Reads the total and per-service counters of the XDP program and the AF_XDP loops."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import groupby

from pyxdp_gossip._native import SERVICE_ROW_BYTES, SERVICES_PER_ROW, sum_counters, sum_service_row
from pyxdp_gossip.forward.stats import ServiceCounts, ServiceCountsCache
from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.linux.bpf.libbpf import BpfMap
from pyxdp_gossip.session import Service


def read_counters(counters: BpfMap, queues: bytearray | memoryview) -> tuple[int, ...]:
    """Reads all counters, in the order of `stats.NAMES`, with one system call.

    Args:
        counters: The map `counters`.
        queues: An array of `struct xg_queue`.
    """
    per_cpu = counters.lookup(bytes(4), counters.value_size * libbpf.possible_cpus()) or b""
    return sum_counters(per_cpu, queues)


class ServiceCountsReader:
    """Reads the counters of some services.

    Args:
        services: Maps each slot to its service.
    """

    def __init__(self, services: Mapping[int, Service]) -> None:
        self._slots, self._cache = list(services), ServiceCountsCache(services.values())
        self._rows = range(max(services, default=-1) // SERVICES_PER_ROW + 1)

    def read(self, counts: BpfMap) -> dict[Service, ServiceCounts]:
        """Reads the map `service_counts` up to the highest slot, 512 slots in each system call."""
        by_slot: list[tuple[int, int]] = []
        for row in self._rows:
            by_slot += sum_service_row(_read_row(counts, row))
        return self._cache.mapping([by_slot[slot] for slot in self._slots])


def clear_service_counts(counts: BpfMap, slots: Collection[int]) -> None:
    """Sets the counts of these slots to zero on all CPUs.

    A row of the map holds several services and can only be written whole. If the counts of another
    service in the row rise between the read and the write, those increments are lost. A row is
    therefore written only if one of the counts to clear is not zero yet.
    """
    size = SERVICE_ROW_BYTES // SERVICES_PER_ROW
    for row, group in groupby(sorted(slots), key=lambda slot: slot // SERVICES_PER_ROW):
        before = _read_row(counts, row)
        after = bytearray(before)
        for slot in group:
            for at in range(slot % SERVICES_PER_ROW * size, len(after), SERVICE_ROW_BYTES):
                after[at : at + size] = bytes(size)
        if after != before:
            counts.update(row.to_bytes(4, "little"), bytes(after))


def _read_row(counts: BpfMap, row: int) -> bytes:
    value_len = SERVICE_ROW_BYTES * libbpf.possible_cpus()
    return counts.lookup(row.to_bytes(4, "little"), value_len) or b""
