# SPDX-License-Identifier: BSD-2-Clause
"""Runs a real Kubernetes cluster in network namespaces, with no route out.

The control plane runs in the router's namespace. Each node has its own containerd, kubelet and
kube-proxy. The router spreads the VIPs over the nodes by ECMP, as speaker.py directs.
"""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final, Self

from pyxdp_gossip.linux.bpf.mounts import cgroup2_mount
from pyxdp_gossip.popbox import cgroups
from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.namespaces import create_namespaces
from tests.waiting import wait_for
from tools.cluster_programs import BIN

HERE: Final = Path(__file__).resolve().parent
IMAGE: Final = "localhost/pyxdp-gossip:latest"
ROUTER: Final = "10.8.0.1"
NODES_MAX: Final = 4
COMMAND_TIMEOUT_S: Final = 240
NO_OFFLOADS: Final = "tx off tso off gso off"

CONTAINERD: Final = """version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
restrict_oom_score_adj = true
disable_apparmor = true
disable_cgroup = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{folder}/cni" }}
"""
KUBELET: Final = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "featureGates": {"KubeletInUserNamespace": True},
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
    "volumePluginDir": "/var/lib/kubelet/flex",
    "protectKernelDefaults": True,
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "localStorageCapacityIsolation": False,
    "failSwapOn": False,
    "failCgroupV1": False,
    "oomScoreAdj": 0,
    "resolvConf": "",
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"memory.available": "0%"},
}


def address_of(node: int) -> str:
    return f"10.8.0.{10 + node}"


class Cluster:
    """A context manager for a cluster of three nodes, whose kube-proxy runs in `mode`.

    A separate process removes the cluster and its folder. After a SIGINT, xdist kills its workers
    within ten seconds, so the test's own process may have no time for that.
    """

    def __init__(self, folder: Path, mode: str) -> None:
        self.folder = folder
        self._mode = mode
        self._name = f"xk{os.getpid()}"
        self._cgroup = cgroup2_mount() / self._name
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._environment = os.environ | {
            "PATH": f"{BIN}:{os.environ['PATH']}:/usr/sbin:/sbin",
            "KUBECONFIG": str(folder / "kubeconfig"),
            "HOME": str(folder),  # kubectl and Helm write their caches there.
        }

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            (self._cgroup / "commands").mkdir(parents=True)
            self._reaper = subprocess.Popen(
                ["sh", HERE / "reaper.sh", self._cgroup, self.folder],
                stdin=subprocess.PIPE, env=self._environment, start_new_session=True,
            )  # fmt: skip
            stack.callback(self.close)
            self._make_network()
            self._set_up_control_plane()
            self._export_images()
            for node in (1, 2, 3):
                self.start_node(node)
            self.wait_for_nodes(1, 2, 3)
            stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._reaper.communicate(timeout=COMMAND_TIMEOUT_S)
        assert self._reaper.returncode == 0, f"{self._name} was not removed"
        for process in self._processes.values():
            process.wait()

    # ---- commands and processes ----

    def namespace(self, name: str) -> str:
        """Returns the network namespace of "router", "client" or a node such as "node1"."""
        return f"{self._name}-{name}"

    def attempt(self, where: str, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a shell script in a network namespace."""
        argv = [*in_namespace(self.namespace(where)), "sh", "-ec", script]
        return subprocess.run(
            cgroups.enter(self._cgroup / "commands", argv),
            input=stdin, capture_output=True, text=True, env=self._environment,
            timeout=COMMAND_TIMEOUT_S,
        )  # fmt: skip

    def run(self, where: str, script: str, stdin: str = "") -> str:
        """Runs a shell script that must succeed, and returns its output."""
        done = self.attempt(where, script, stdin)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def kubectl(self, words: str, stdin: str = "") -> str:
        return self.run("router", f"kubectl {words}", stdin)

    def get(self, words: str) -> Any:
        return json.loads(self.kubectl(f"get -o json {words}"))

    def apply(self, *objects: dict[str, Any]) -> None:
        self.kubectl(
            "apply -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        )

    def spawn(self, name: str, where: str, *argv: str) -> None:
        """Starts a process in its own cgroup, so that `kill` also ends all of its descendants."""
        (self._cgroup / name).mkdir()
        command = cgroups.enter(self._cgroup / name, [*in_namespace(self.namespace(where)), *argv])
        with (self.folder / f"{name}.log").open("a") as log:
            self._processes[name] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._environment
            )

    def kill(self, name: str) -> None:
        cgroup = self._cgroup / name
        (cgroup / "cgroup.kill").write_text("1")
        self._processes.pop(name).wait()
        wait_for(lambda: "populated 0" in (cgroup / "cgroup.events").read_text(), f"{name} to end")
        for folder, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(folder)

    # ---- the network and the control plane ----

    def _add_namespace(self, name: str) -> None:
        create_namespaces(self.namespace(name))
        self.run(name, "ip link set lo up; sysctl -qw net.ipv4.ip_forward=1")

    def _make_network(self) -> None:
        self._add_namespace("router")
        self._add_namespace("client")
        # Hash policy 3 hashes the 5-tuple (fields 0x37). Policy 1 would reuse the hash of the
        # client's socket, which changes with retransmissions.
        self.run("router", f"""
            sysctl -qw net.ipv4.fib_multipath_hash_policy=3 net.ipv4.fib_multipath_hash_fields=0x37
            sysctl -qw net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.default.send_redirects=0
            ip link add pop mtu 1600 address 02:00:00:00:00:01 up type bridge mcast_snooping 0
            ip addr add {ROUTER}/24 dev pop
            ip link add client up type veth peer name eth0 netns {self.namespace("client")}
            ip addr add 203.0.113.1/24 dev client
            ethtool -K client {NO_OFFLOADS}
        """)  # fmt: skip
        self.run("client", f"""
            ip link set eth0 up
            ip addr add 203.0.113.11/24 dev eth0
            ip route add default via 203.0.113.1
            ethtool -K eth0 {NO_OFFLOADS}
        """)  # fmt: skip

    def _set_up_control_plane(self) -> None:
        folder, token = self.folder, secrets.token_hex(16)
        (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
        self.run("router", f"""
            cd {folder}
            openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=cluster -keyout api.key \\
                -out api.crt -addext subjectAltName=IP:{ROUTER},IP:10.96.0.1
            kubectl config set-cluster test --server https://{ROUTER}:6443 \\
                --certificate-authority api.crt --embed-certs
            kubectl config set-credentials admin --token {token}
            kubectl config set-context test --cluster test --user admin
            kubectl config use-context test
        """)  # fmt: skip
        self.spawn("etcd", "router", "etcd", f"--data-dir={folder}/etcd", "--unsafe-no-fsync")
        self.start_control_plane()
        self.spawn(
            "speaker", "router", sys.executable, str(HERE / "speaker.py"), self.namespace("")
        )

    def stop_control_plane(self) -> None:
        """Stops the API server, and the programs that exit when they lose their leader's lease.

        A controller manager that outlived the API server would miss the nodes' heartbeats until its
        watches recover, and could declare the nodes not ready. kube-proxy would then delete the
        conntrack entries of their pods' UDP clients, which breaks these with or without agents.
        """
        for name in ("controllers", "scheduler", "api"):
            self.kill(name)

    def pause_api_server(self, seconds: float) -> None:
        """Freezes the API server, so that it answers as late as an overloaded one."""
        freeze = self._cgroup / "api" / "cgroup.freeze"
        freeze.write_text("1")
        time.sleep(seconds)
        freeze.write_text("0")

    def start_control_plane(self) -> None:
        folder = self.folder
        self.spawn(
            "api", "router", "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={ROUTER}", f"--cert-dir={folder}",
            f"--tls-cert-file={folder}/api.crt", f"--tls-private-key-file={folder}/api.key",
            f"--token-auth-file={folder}/tokens", "--authorization-mode=RBAC",
            f"--service-account-issuer=https://{ROUTER}:6443",
            f"--service-account-key-file={folder}/api.key",
            f"--service-account-signing-key-file={folder}/api.key",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--kubelet-preferred-address-types=InternalIP",
        )  # fmt: skip
        self.wait_until("kubectl get --raw /readyz")
        common = f"--kubeconfig={folder}/kubeconfig", "--leader-elect=false", "--secure-port=0"
        self.spawn("scheduler", "router", "kube-scheduler", *common)
        self.spawn(
            "controllers", "router", "kube-controller-manager", *common,
            f"--root-ca-file={folder}/api.crt", f"--flex-volume-plugin-dir={folder}/flex",
            f"--service-account-private-key-file={folder}/api.key",
        )  # fmt: skip

    def wait_until(self, script: str) -> None:
        """Waits until a script succeeds in the router's namespace."""
        self.run("router", f"until {script}; do sleep 0.5; done")

    # ---- nodes ----

    def _export_images(self) -> None:
        """Writes the image of `make image`, and a sandbox image that does nothing."""
        pause = self.folder / "pause"
        source = "int pause(void); int main(void) { for (;;) pause(); }"
        self.run("router", f"gcc -static -xc -o {pause} -", source)
        self.run("router", f"""
            buildah push -q {IMAGE} docker-archive:{self.folder}/agent.tar:{IMAGE}
            container=$(buildah from scratch)
            buildah copy -q $container {pause} /pause
            buildah config --entrypoint '["/pause"]' $container
            buildah commit -q --rm $container docker-archive:{pause}.tar:localhost/pause:latest
        """)  # fmt: skip

    def start_node(self, node: int) -> None:
        """Boots a node. It keeps its disk if it has run before."""
        name, address = f"node{node}", address_of(node)
        folder = self.folder / name
        self._write_node_files(folder, node)
        self._add_namespace(name)
        self.run("router", f"""
            ip link add {name} mtu 1600 master pop up type veth peer name eth0 mtu 1600 \\
                address 02:00:00:00:01:0{node} netns {self.namespace(name)}
            ethtool -K {name} {NO_OFFLOADS} gro on
            ip route replace 10.244.{node}.0/24 via {address}
        """)  # fmt: skip
        others = set(range(1, NODES_MAX + 1)) - {node}
        self.run(name, f"""
            ip link set eth0 up
            ip addr add {address}/24 dev eth0
            ip route add default via {ROUTER}
            {"; ".join(f"ip route add 10.244.{n}.0/24 via {address_of(n)}" for n in others)}
        """)  # fmt: skip
        # The first process moves itself into a child cgroup, because the node's root cgroup may
        # contain only child cgroups and no processes.
        boot = self._cgroup / name / "boot"
        leave = f"mkdir {boot}; echo $$ > {boot}/cgroup.procs"
        self.spawn(
            name, name, "unshare", "--mount", "--uts", "--ipc", "--cgroup",
            "sh", "-ec", f'{leave}; exec "$@"', "sh", "unshare", "--pid", "--fork", "--mount-proc",
            "sh", str(HERE / "node.sh"), str(folder), name, address, self._mode,
        )  # fmt: skip

    @staticmethod
    def _write_node_files(folder: Path, node: int) -> None:
        for name in ("lib", "log", "cni"):
            (folder / name).mkdir(parents=True, exist_ok=True)
        addresses = {
            "type": "host-local",
            "dataDir": "/run/cni",
            "subnet": f"10.244.{node}.0/24",
            "routes": [{"dst": "0.0.0.0/0"}],
        }
        plugins = [{"type": "ptp", "mtu": 1500, "ipam": addresses}]
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": plugins}
        (folder / "cni" / "pods.conflist").write_text(json.dumps(network))
        (folder / "containerd.toml").write_text(CONTAINERD.format(folder=folder))
        (folder / "kubelet.yaml").write_text(json.dumps(KUBELET))

    def wait_for_nodes(self, *nodes: int) -> None:
        names = " ".join(f"node/node{node}" for node in nodes)
        self.wait_until(f"kubectl wait --for condition=Ready {names} --timeout 5s")

    def power_off(self, node: int) -> None:
        name = f"node{node}"
        self.run("router", f"ip link del {name}")
        self.kill(name)
        subprocess.run(["ip", "netns", "del", self.namespace(name)], check=True)

    def processes_on(self, node: int, word: str) -> list[int]:
        """Returns the processes whose command contains a word. Others may end meanwhile."""
        found = []
        for folder, _, _ in os.walk(self._cgroup / f"node{node}"):
            with suppress(OSError):
                for pid in Path(folder, "cgroup.procs").read_text().split():
                    with suppress(OSError):
                        if word.encode() in Path(f"/proc/{pid}/cmdline").read_bytes():
                            found.append(int(pid))
        return found

    def next_hops(self, vip: str) -> list[int]:
        words = self.run("router", f"ip route show {vip}").split()
        return [node for node in range(1, NODES_MAX + 1) if address_of(node) in words]
