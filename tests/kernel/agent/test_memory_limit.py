# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the tables' memory limit is found in a container that mounts the host's cgroups."""

from __future__ import annotations

import os
import sys

from pyxdp_gossip.linux.bpf.mounts import cgroup2_mount
from pyxdp_gossip.popbox import cgroups
from tests.kernel.namespaces import command

# The files are only listed, because the memory controller may be bound to cgroup v1 here.
LIST_FILES = """
import pathlib, sys
from pyxdp_gossip.agent.dataplane.maps.table_memory import _limit_files
print(*_limit_files(pathlib.Path(sys.argv[1]), pathlib.Path("/proc/self/cgroup").read_text()))
"""


def test_limits_of_container_and_pod_are_read_from_a_cgroup_namespace() -> None:
    root = cgroup2_mount()
    pod = root / f"xg-pod-{os.getpid()}"
    container = pod / "agent"
    container.mkdir(parents=True)
    try:
        namespaces = ["unshare", "--cgroup", "--pid", "--fork"]
        argv = [*namespaces, sys.executable, "-c", LIST_FILES, str(root)]
        files = command(*cgroups.enter(container, argv)).split()
    finally:
        cgroups.remove(pod)
    assert {f"{container}/memory.max", f"{pod}/memory.max"} <= set(files)
