# SPDX-License-Identifier: BSD-2-Clause
"""The workload of the cluster tests, and the steps that they share.

Each kept Service has a twin without the annotation, whose packets the agents pass untouched. The
twins see the same events at the same moment, and are the control.
"""

from __future__ import annotations

import json
import os
import shlex
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from pyxdp_gossip.agent.kubernetes.desired import KEEP
from pyxdp_gossip.agent.kubernetes.labels import READY
from pyxdp_gossip.popbox.certificate import write_certificate
from tests.cluster.cluster import HERE, IMAGE, Cluster
from tests.cluster.traffic import CLIENTS, Broken, Traffic
from tests.waiting import wait_for
from tools import manifest

LOCAL, CLUSTER, LOCAL_TWIN, CLUSTER_TWIN, LATE = (f"198.51.100.{n}" for n in range(1, 6))
KEPT, TWINS = (LOCAL, CLUSTER), (LOCAL_TWIN, CLUSTER_TWIN)
OURS = "-n pyxdp-gossip"
CHART_PATH = shlex.quote(str(manifest.CHART))
CHART = f"pyxdp-gossip {CHART_PATH} {OURS} --set image={IMAGE}"
SETTLE_S = 3  # The clients send for this long after each change.


def name_of(vip: str) -> str:
    return f"vip-{vip.rpartition('.')[2]}"


def service(vip: str, policy: str, **spec: Any) -> dict[str, Any]:
    ports = [("TCP", 80), ("UDP", 443), ("UDP", 5000)]
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name_of(vip), "annotations": {"test/vip": vip}},
        "spec": {
            "type": "LoadBalancer",
            "externalTrafficPolicy": policy,
            "selector": {"app": "ingress"},
            "ports": [{"name": f"p{n}", "protocol": protocol, "port": n} for protocol, n in ports],
            **spec,
        },
    }


def avoiding(label: str) -> dict[str, Any]:
    """Returns the affinity of a pod that runs only on the nodes without a label."""
    term = {"matchExpressions": [{"key": label, "operator": "DoesNotExist"}]}
    required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
    return {"nodeAffinity": required}


def daemon_set(name: str, **pod: Any) -> dict[str, Any]:
    labels = {"app": name}
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": name},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }


def ingress(folder: Path) -> dict[str, Any]:
    """Returns a DaemonSet of server.py, which runs with this machine's files and Python."""
    container = {
        "name": "server",
        "image": IMAGE,
        "imagePullPolicy": "Never",
        "command": ["chroot", "/host", sys.executable, str(HERE / "server.py"), str(folder)],
        "volumeMounts": [{"name": "host", "mountPath": "/host"}],
        "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1},
    }
    return daemon_set(
        "ingress",
        containers=[container],
        affinity=avoiding("test/no-ingress"),
        volumes=[{"name": "host", "hostPath": {"path": "/"}}],
    )


@contextmanager
def started(mode: str) -> Iterator[Cluster]:
    """Yields a cluster with the ingress and its four Services, and without agents."""
    with tempfile.TemporaryDirectory() as name, Cluster(Path(name), mode) as made:
        write_certificate(made.folder)
        made.wait_until("kubectl get serviceaccount default")
        policies = zip((*KEPT, *TWINS), ("Local", "Cluster") * 2, strict=True)
        made.apply(ingress(made.folder), *(service(*arguments) for arguments in policies))
        wait_for_hops(made, [1, 2, 3])
        yield made


def install(cluster: Cluster, chart: str = CHART) -> None:
    """Installs the chart, selects the Services, and makes the speaker follow the label."""
    cluster.run("router", f"helm install {chart} --create-namespace")
    cluster.kubectl(f"annotate service {' '.join(map(name_of, KEPT))} {KEEP}=true")
    roll_out(cluster)
    wait_for(lambda: labelled(cluster) == [1, 2, 3], "the labels")
    cluster.kubectl(f"annotate service {' '.join(map(name_of, KEPT))} test/selector={READY}")
    wait_for_agents(cluster, lambda status: len(status["services"]) == 6, "the services")


def wait_for_hops(cluster: Cluster, nodes: list[int], vips: tuple[str, ...] = KEPT + TWINS) -> None:
    wait_for(lambda: all(cluster.next_hops(vip) == nodes for vip in vips), f"next hops {nodes}")
    time.sleep(SETTLE_S)


@contextmanager
def withdrawn(cluster: Cluster, node: int) -> Iterator[None]:
    before = cluster.next_hops(CLUSTER)
    cluster.kubectl(f"label node node{node} test/withdrawn=true")
    try:
        wait_for_hops(cluster, [other for other in before if other != node])
        yield
    finally:
        cluster.kubectl(f"label node node{node} test/withdrawn-")
        wait_for_hops(cluster, before)


def broken(results: dict[tuple[str, str], Broken], vips: tuple[str, ...]) -> dict[Any, Broken]:
    return {key: reasons for key, reasons in results.items() if key[0] in vips and reasons}


def assert_only_twins_broke(traffic: Traffic) -> None:
    results = traffic.finish()
    totals = [
        sum(counts.total() for counts in broken(results, vips).values()) for vips in (KEPT, TWINS)
    ]
    clients = len(results) // 2 * CLIENTS
    print(f"broken of {clients}: {totals[1]} in the control, {totals[0]} with agents")
    assert not broken(results, KEPT), (results, os.getloadavg())
    assert broken(results, TWINS)


def pod_on(cluster: Cluster, node: int) -> str:
    words = f"{OURS} get pod -o name -l app=pyxdp-gossip --field-selector spec.nodeName=node{node}"
    return cluster.kubectl(words).strip()


def agent(cluster: Cluster, node: int, words: str) -> tuple[int, str]:
    command = f"kubectl {OURS} exec {pod_on(cluster, node)} -- pyxdp-gossip {words}"
    done = cluster.attempt("router", command)
    return done.returncode, done.stdout


def status_of(cluster: Cluster, node: int) -> Any:
    return json.loads(agent(cluster, node, "status --json")[1])


def wait_for_agents(cluster: Cluster, holds: Callable[[Any], bool], what: str) -> None:
    for node in labelled(cluster):
        wait_for(lambda node=node: holds(status_of(cluster, node)), what)


def labelled(cluster: Cluster) -> list[int]:
    return [int(node["metadata"]["name"][-1]) for node in cluster.get(f"node -l {READY}")["items"]]


def roll_out(cluster: Cluster) -> None:
    cluster.kubectl(f"{OURS} rollout status daemonset pyxdp-gossip --timeout 200s")


def has_program(cluster: Cluster, node: int) -> bool:
    return "xdp" in cluster.run(f"node{node}", "ip link show eth0")


def route_changes(cluster: Cluster) -> str:
    return (cluster.folder / "speaker.log").read_text()
