# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a cluster does not outlive its process. `sleep` stands in for Kubernetes."""

import os
import subprocess
import sys
from signal import SIGINT, SIGKILL

import pytest

from pyxdp_gossip.linux.bpf.mounts import cgroup2_mount
from pyxdp_gossip.popbox import cgroups
from pyxdp_gossip.popbox.namespaces import NETNS_ROOT
from tests.waiting import wait_for
from tools.paths import ROOT

pytestmark = pytest.mark.slow

WORKER = """
import pathlib, sys
from tests.cluster.cluster import Cluster

class Sleeping(Cluster):
    def _set_up_control_plane(self):
        self.spawn("api", "router", "setsid", "sleep", "600")
        self.run("router", "touch ~/waiting; exec setsid sleep 600")

Sleeping(pathlib.Path(sys.argv[1]), "nftables").__enter__()
"""


@pytest.mark.parametrize("number", [SIGINT, SIGKILL], ids=["interrupted", "killed"])
def test_cluster_is_removed_when_its_process_ends(tmp_path, number):
    (folder := tmp_path / "a cluster").mkdir()
    argv = [sys.executable, "-c", WORKER, folder]
    with subprocess.Popen(argv, cwd=ROOT, start_new_session=True) as worker:
        cgroup = cgroup2_mount() / f"xk{worker.pid}"
        try:
            wait_for((folder / "waiting").exists, "the command")
            wait_for(lambda: cgroups.processes(cgroup / "api"), "the server")
            started = cgroups.processes(cgroup)
        finally:
            os.killpg(worker.pid, number)
    wait_for(lambda: not folder.exists(), "the removal of the folder")
    wait_for(lambda: all(map(cgroups.has_ended, started)), "the end of the processes")
    assert not cgroup.exists()
    assert not list(NETNS_ROOT.glob(f"{cgroup.name}-*"))
