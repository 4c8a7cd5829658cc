# SPDX-License-Identifier: BSD-2-Clause
"""Finds the resources that a benchmark failed to remove."""

from __future__ import annotations

from bench.harness.world import PIN_ROOT, RUN_ROOT, names_in
from pyxdp_gossip.linux.bpf import mounts
from pyxdp_gossip.popbox.namespaces import NETNS_ROOT


def stale_resources(pid: int) -> list[str]:
    """Returns the namespaces, pins, folders and cgroups left by the benchmark with this PID."""
    places = (NETNS_ROOT, PIN_ROOT, RUN_ROOT, mounts.cgroup2_mount())
    return [
        f"{place}/{name}"
        for place in places
        for name in names_in(place)
        if name.split("-")[0] == f"xgbench{pid}"
    ]
