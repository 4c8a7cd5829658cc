# SPDX-License-Identifier: BSD-2-Clause
"""Starts, replaces and removes the container of examples/kubernetes under load, with podman.

Podman gets its options from the manifests. The behaviour of Kubernetes itself is not tested.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from pyxdp_gossip.linux.bpf import mounts
from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.agents import to_toml
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.kept import MakeBox
from tests.box.pop import assert_nothing_broke
from tests.waiting import wait_for
from tools.paths import ROOT

EXAMPLES = ROOT / "examples" / "kubernetes"
IMAGE = "localhost/pyxdp-gossip:latest"
CONNECTIONS = 60
HOST = 1
NODE = "node-1"

PODMAN = ("podman", "--runtime=runc")  # Debian's crun does not support hybrid cgroups.
LIMITS = ("--ulimit=nofile=4096:4096", "--ulimit=nproc=32768:32768")
"""Explicit resource limits. Podman raises them by default, which needs CAP_SYS_RESOURCE."""


def podman(*words: str) -> str:
    done = subprocess.run([*PODMAN, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, (words, done.stderr)
    return done.stdout


@pytest.fixture(scope="module")
def _image() -> None:
    """Requires the image, which `make test-full` builds.

    Skips the test if podman cannot run any container, even one with this machine's root file
    system.
    """
    assert shutil.which("podman"), "install podman and runc, as `make test-full` does"
    podman("image", "exists", IMAGE)
    anything = ["run", "--rm", "--network=none", *LIMITS, "--rootfs", "/:O", "/bin/true"]
    done = subprocess.run([*PODMAN, *anything], capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"podman cannot run a container here: {done.stderr.strip()}")


class Node:
    """A host of the box that acts as a Kubernetes node, with podman in place of the kubelet."""

    def __init__(self, box: Box, folder: Path) -> None:
        self._network = f"ns:/run/netns/{box.host_namespace(HOST)}"
        self._name = f"xg-{box.host_namespace(HOST)}"
        (self._pod,) = (
            document["spec"]["template"]["spec"]
            for document in yaml.safe_load_all((EXAMPLES / "daemonset.yaml").read_text())
            if document["kind"] == "DaemonSet"
        )
        self._config, self.run = folder / "config", folder / "run"
        self._places = {
            # Machines with hybrid cgroups mount it elsewhere.
            "/sys/fs/cgroup": mounts.cgroup2_mount(),
            "/run/pyxdp-gossip": self.run,
        }
        self._configure(box)

    def _configure(self, box: Box) -> None:
        """Writes the host's configuration with the paths that apply inside the container."""
        self._config.mkdir()
        self.run.mkdir()
        agent = box.agent(HOST)
        agent.configure()
        tables = tomllib.loads(agent.config.read_text())
        shutil.copy(tables["gossip"]["key_file"], self._config / "gossip.key")
        tables["gossip"]["key_file"] = "gossip.key"
        self.pins = Path(tables["dataplane"]["pins"])
        del tables["dataplane"]["cgroup"], tables["control"]
        (self._config / f"{NODE}.toml").write_text(to_toml(tables))

    def _options(self, container: dict[str, Any]) -> Iterator[str]:
        """Translates the manifest's container settings into podman options."""
        security = container["securityContext"]
        assert security["readOnlyRootFilesystem"]
        assert not security["allowPrivilegeEscalation"]
        yield from ("--read-only", "--read-only-tmpfs=false", "--security-opt=no-new-privileges")
        for profile in ("seccomp", "appArmor"):
            assert security[f"{profile}Profile"] == {"type": "Unconfined"}
            yield f"--security-opt={profile.lower()}=unconfined"
        yield from (f"--cap-drop={name}" for name in security["capabilities"]["drop"])
        yield from (f"--cap-add={name}" for name in security["capabilities"]["add"])
        volumes = {volume["name"]: volume for volume in self._pod["volumes"]}
        for mount in container["volumeMounts"]:
            path = volumes[mount["name"]].get("hostPath", {}).get("path")
            place = self._places.get(path, path) or self._config
            yield f"--volume={place}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}"

    def start(self, patch: str = "") -> None:
        """Runs the pod's container, optionally changed by a patch file for `kubectl patch`."""
        (container,) = self._pod["containers"]
        if patch:
            changed = yaml.safe_load((EXAMPLES / patch).read_text())
            (change,) = changed["spec"]["template"]["spec"]["containers"]
            container = {**container, **change}
        (variable,) = container["env"]
        assert variable["valueFrom"]["fieldRef"]["fieldPath"] == "spec.nodeName"
        words = [word.replace("$(NODE_NAME)", NODE) for word in container["args"] or ()]
        command = container.get("command") or []
        podman(
            "run", "--detach", f"--name={self._name}", f"--network={self._network}", *LIMITS,
            f"--env={variable['name']}={NODE}", *self._options(container),
            *([f"--entrypoint={json.dumps(command)}"] if command else []), IMAGE, *words,
        )  # fmt: skip

    def log(self) -> str:
        """Returns the container's log."""
        command = ["podman", "logs", self._name]
        return subprocess.run(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=True
        ).stdout

    def stop(self) -> None:
        """Stops and removes the container, as the kubelet does before it starts the next pod."""
        podman("stop", "--time=30", self._name)
        podman("rm", self._name)

    def remove(self) -> None:
        podman("rm", "--force", "--ignore", "--time=0", self._name)


@pytest.fixture
def node(_image: None, make_box: MakeBox, tmp_path: Path) -> Iterator[tuple[Box, Node]]:
    box = make_box(hosts=3)
    found = Node(box, tmp_path)
    try:
        yield box, found
    finally:
        found.remove()


def has_program(box: Box) -> bool:
    links = json.loads(box.run_in(box.host_namespace(HOST), ["ip", "-j", "link"]))
    return any("xdp" in link for link in links)


@pytest.mark.full
def test_connections_survive_start_replacement_and_removal_of_a_pod(
    node: tuple[Box, Node],
) -> None:
    box, pod = node
    ready = pod.run / "ready"
    others = [host for host in box.host_ids if host != HOST]
    box.start_agents(others)
    with Crowd(box, CONNECTIONS, seed=1) as crowd:
        crowd.wait_ready()
        pod.start()
        wait_for(ready.exists, "the pod is ready")
        for hops in (others, box.host_ids):
            box.set_next_hops(hops)
            crowd.wait_report()

        # While the node has no pod, the packets of its sessions arrive through other hosts.
        box.set_next_hops(others)
        pod.stop()
        assert has_program(box)
        assert not ready.exists()
        crowd.wait_report()
        pod.start()
        wait_for(ready.exists, "the next pod is ready")
        assert "maps adopted" in pod.log()
        box.set_next_hops(box.host_ids)
        crowd.wait_report()

        pod.stop()
        pod.start("detach.yaml")
        wait_for(lambda: "removed: " in pod.log(), "the programs are off")
        assert not has_program(box)
        assert not pod.pins.exists()
        assert_nothing_broke(crowd.finish())
