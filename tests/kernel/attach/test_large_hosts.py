# SPDX-License-Identifier: BSD-2-Clause
"""Tests the sizes that depend on a host's queues, CPUs and page size."""

from __future__ import annotations

import os
import sys
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from bench.host.memory import map_bytes
from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

RINGBUF = 27  # BPF_MAP_TYPE_RINGBUF
LARGEST_PAGE = 1 << 16
# These figures are in docs/measurements.md.
SMALL_HOST_MIB, MORE_QUEUES_MIB, MORE_FOR_512_CPUS_MIB = 233, 56, 100


def resident_mib(host: AgentHost, queues: int) -> int:
    host.namespace.ip(f"link del {DEVICE}")
    counts = f"numrxqueues {queues} numtxqueues {queues}"
    host.namespace.ip(f"link add {DEVICE} up {counts} type veth peer name far {counts}")
    host.namespace.ip("link set far up")
    host.namespace.ip(f"addr add {host.address}/24 dev {DEVICE}")
    process = host.start_synced()
    wait_for(lambda: len(os.listdir(f"/proc/{process.pid}/task")) > queues, "a loop for each queue")
    pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])
    host.stop(process)
    return pages * os.sysconf("SC_PAGESIZE") >> 20


def test_memory_does_not_grow_with_each_queue(lone_agent: AgentHost) -> None:
    assert resident_mib(lone_agent, 128) - resident_mib(lone_agent, 1) < 128


def maps_mib(cpus: int) -> float:
    """Returns the memory of the XDP program's maps on a host with so many possible CPUs.

    The kernel allocates the per-CPU values for this machine's CPUs, so the others are calculated.
    """
    sizes = {"sessions4": 2, "sessions6": 2, "answered_clients": 1 << 18, "answered_ids": 1 << 18}
    more_cpus, before = cpus - libbpf.possible_cpus(), map_bytes(os.getpid())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(libbpf, "possible_cpus", lambda: cpus)
        with closing(BpfObject("redirect", max_entries=sizes)) as loaded:
            shapes = [libbpf.map_shape(bpf_map.fd) for bpf_map in loaded.maps.values()]
            allocated = map_bytes(os.getpid()) - before
    per_cpu = [shape for shape in shapes if shape.kind in libbpf.PER_CPU_KINDS]
    return (
        allocated + more_cpus * sum(shape.value_size * shape.max_entries for shape in per_cpu)
    ) / 2**20


def test_chart_requests_enough_memory_for_512_cpus() -> None:
    assert 0 < maps_mib(512) - maps_mib(2) <= MORE_FOR_512_CPUS_MIB
    values = yaml.safe_load((ROOT / "charts" / "pyxdp-gossip" / "values.yaml").read_text())
    requested_mib = int(values["resources"]["requests"]["memory"].removesuffix("Mi"))
    assert requested_mib > SMALL_HOST_MIB + MORE_QUEUES_MIB + MORE_FOR_512_CPUS_MIB


@pytest.mark.parametrize("name", ["redirect", "gossip_wakeup"])
def test_rings_are_multiples_of_the_largest_page(name: str) -> None:
    with closing(BpfObject(name, max_entries={"sessions4": 2, "sessions6": 2})) as loaded:
        shapes = [libbpf.map_shape(bpf_map.fd) for bpf_map in loaded.maps.values()]
    sizes = [shape.max_entries for shape in shapes if shape[0] == RINGBUF]
    assert sizes
    assert not [size for size in sizes if size % LARGEST_PAGE]


def test_lru_map_holds_its_size_while_other_cpus_keep_free_nodes() -> None:
    size, allowed = 4096, os.sched_getaffinity(0)
    sizes = {"sessions4": 2, "sessions6": 2, "answered_ids": size}
    with closing(BpfObject("redirect", max_entries=sizes)) as loaded:
        lru, cpus = loaded.maps["answered_ids"], sorted(allowed)
        try:
            for number in range(size):  # Each CPU but the last one takes a batch and uses one node.
                os.sched_setaffinity(0, {cpus[min(number, len(cpus) - 1)]})
                lru.update(number.to_bytes(8, sys.byteorder), bytes(8))
        finally:
            os.sched_setaffinity(0, allowed)
        assert sum(1 for _ in lru.each_key()) == size
    assert libbpf.lru_size(131_072, 256) == 131_072 + 256 * 128
