# SPDX-License-Identifier: BSD-2-Clause
"""Pins the AF_XDP loops to CPUs, and finds the NUMA node on which to allocate their memory."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from pyxdp_gossip.errors import HostError

SYS: Final = Path("/sys")


def device_numa_node(interface: str, sys: Path = SYS) -> int | None:
    """Returns the NUMA node of an interface's device.

    Returns None if the device has no node, like a veth, or if the machine has only one node.

    Args:
        sys: the mount point of sysfs. Tests pass their own directory.
    """
    nodes = [node for node in sys.glob("devices/system/node/node*") if node.name[4:].isdigit()]
    if len(nodes) < 2:
        return None
    with contextlib.suppress(OSError, ValueError):
        node = int((sys / "class/net" / interface / "device/numa_node").read_text())
        if node in (int(node.name[4:]) for node in nodes):
            return node
    return None


def check_cpus(cpus: Sequence[int]) -> None:
    """Raises HostError if this process may not run on one of these CPUs."""
    allowed = os.sched_getaffinity(0)
    for cpu in cpus:
        if cpu not in allowed:
            raise HostError(
                f"[dataplane] cpus: this process may not run on CPU {cpu}; choose from "
                f"{', '.join(map(str, sorted(allowed)))}"
            )


def pin_this_thread(cpu: int) -> None:
    """Restricts the calling thread to this CPU. Other threads keep their affinity."""
    os.sched_setaffinity(0, {cpu})
