# SPDX-License-Identifier: BSD-2-Clause
"""Installs the chart on a real cluster, and plays what happens to a cluster in operation.

The first test and the last ones have no agents at all. The tests of one kube-proxy mode share a
cluster, and run in this order.
"""

from __future__ import annotations

import base64
import json
import os
import shlex
import signal
import socket
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from pyxdp_gossip.agent.kubernetes.desired import KEEP
from pyxdp_gossip.agent.kubernetes.labels import READY
from pyxdp_gossip.config.key_file import generate_key_line
from pyxdp_gossip.popbox.namespaces import call_inside
from tests.cluster.cluster import IMAGE, Cluster, address_of
from tests.cluster.server import DRAIN_S
from tests.cluster.stage import (
    CHART,
    CLUSTER,
    CLUSTER_TWIN,
    KEPT,
    LATE,
    LOCAL,
    LOCAL_TWIN,
    OURS,
    SETTLE_S,
    TWINS,
    agent,
    assert_only_twins_broke,
    broken,
    has_program,
    install,
    labelled,
    name_of,
    pod_on,
    roll_out,
    route_changes,
    service,
    started,
    status_of,
    wait_for_agents,
    wait_for_hops,
    withdrawn,
)
from tests.cluster.traffic import CLIENTS, Clients, Traffic
from tests.waiting import wait_for
from tools import manifest

pytestmark = pytest.mark.full


@pytest.fixture(scope="module", params=["iptables", "nftables"])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with started(request.param) as made:
        yield made


def test_change_of_next_hops_breaks_connections_without_agents(cluster: Cluster) -> None:
    traffic = Traffic(cluster, KEPT)
    with withdrawn(cluster, 2):
        results = traffic.finish()
    print(
        f"broken of {len(results) * CLIENTS}: {sum(counts.total() for counts in results.values())}"
    )
    assert all(results.values()), results


def test_two_commands_install_it_and_all_checks_pass(cluster: Cluster) -> None:
    install(cluster)
    wait_for_agents(cluster, lambda status: not status["pop_problems"], "no problems")
    status, output = agent(cluster, 1, "doctor")
    assert status == 0, output
    assert "0 problems, 0 warnings" in output
    leases = f"{OURS} leases -l ready=true,problems=0,sessions"
    wait_for(lambda: len(cluster.get(leases)["items"]) == 3, "the leases")
    url = f"http://{address_of(1)}:9469/metrics"
    fetch = f"import urllib.request; print(urllib.request.urlopen({url!r}).read())"
    assert "connections_kept" in cluster.run("router", f"{shlex.quote(sys.executable)} -", fetch)


def test_change_of_next_hops(cluster: Cluster) -> None:
    traffic = Traffic(cluster, KEPT + TWINS)
    for node in (2, 1):
        with withdrawn(cluster, node):
            pass
    assert_only_twins_broke(traffic)
    assert all(service["connections_kept"] for service in status_of(cluster, 2)["services"])


def test_rolling_update(cluster: Cluster) -> None:
    """A pod that drains waits for its connections, so none of them loses its pod."""
    totals: Counter[tuple[str, str]] = Counter()
    cluster.kubectl("rollout restart daemonset ingress")
    with ThreadPoolExecutor() as pool:
        rollout = pool.submit(cluster.kubectl, "rollout status daemonset ingress --timeout 200s")
        while not rollout.done():
            traffic = Traffic(cluster, KEPT + TWINS, ["tcp"])
            time.sleep(DRAIN_S / 3)
            totals.update({key: counts.total() for key, counts in traffic.finish().items()})
        rollout.result()
    print(f"broken: {totals[LOCAL_TWIN, 'tcp']} in the control, {totals[LOCAL, 'tcp']} with agents")
    assert totals[LOCAL, "tcp"] == totals[CLUSTER, "tcp"] == 0
    assert totals[LOCAL_TWIN, "tcp"] > 0
    wait_for_hops(cluster, [1, 2, 3])


def test_clients_of_a_pod_that_has_gone_do_not_wait(cluster: Cluster) -> None:
    """UDP clients move to another pod, and a TCP client uses its ports again."""

    def connect(port: int) -> None:
        with socket.socket() as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            client.bind(("", port))
            client.connect((LOCAL, 80))
            client.sendall(b"?\n")
            assert client.recv(200)
            # This is tcpi_total_retrans, which includes the SYN.
            retransmitted.append(client.getsockopt(socket.SOL_TCP, socket.TCP_INFO, 104)[100])
            client.shutdown(socket.SHUT_WR)
            client.recv(1)

    retransmitted: list[int] = []
    ports, namespace = range(20000, 20030), cluster.namespace("client")
    traffic = Traffic(cluster, [LOCAL, LOCAL_TWIN], ["udp"])
    call_inside(namespace, lambda: list(map(connect, ports)))
    cluster.kubectl("label node node3 test/no-ingress=true")
    cluster.wait_until("test $(kubectl get pod -l app=ingress -o name | wc -l) = 2")
    time.sleep(SETTLE_S)
    retransmitted.clear()
    call_inside(namespace, lambda: list(map(connect, ports)))
    results = traffic.finish()
    cluster.kubectl("label node node3 test/no-ingress-")
    wait_for_hops(cluster, [1, 2, 3])
    assert not any(retransmitted)
    assert set(results[LOCAL, "udp"]) == set(results[LOCAL_TWIN, "udp"]) == {"other pod"}


def test_node_drain(cluster: Cluster) -> None:
    traffic = Traffic(cluster, KEPT + TWINS)
    cluster.kubectl("drain node3 --ignore-daemonsets")
    wait_for_hops(cluster, [1, 2], (CLUSTER, CLUSTER_TWIN))
    cluster.kubectl("uncordon node3")
    wait_for_hops(cluster, [1, 2, 3])
    assert_only_twins_broke(traffic)


def test_service_is_created_and_deleted_under_traffic(cluster: Cluster) -> None:
    traffic = Traffic(cluster, KEPT + TWINS)
    cluster.apply(service(LATE, "Local"))
    cluster.kubectl(f"annotate service {name_of(LATE)} {KEEP}=true")
    wait_for_agents(cluster, lambda status: len(status["services"]) == 9, "the new services")
    wait_for_hops(cluster, [1, 2, 3], (LATE,))
    late = Traffic(cluster, [LATE])
    with withdrawn(cluster, 1):
        assert not broken(late.finish(), (LATE,))
        cluster.kubectl(f"delete service {name_of(LATE)}")
        wait_for_agents(cluster, lambda status: len(status["services"]) == 6, "their removal")
    assert_only_twins_broke(traffic)


def test_upgrade_of_the_chart_withdraws_nothing(cluster: Cluster) -> None:
    traffic, pod = Traffic(cluster, KEPT + TWINS), pod_on(cluster, 1)
    with withdrawn(cluster, 2):
        before = route_changes(cluster)
        cluster.run("router", f"helm upgrade {CHART} --set-string 'config=dataplane.silence_s = 4'")
        roll_out(cluster)
        assert route_changes(cluster) == before
    assert_only_twins_broke(traffic)
    assert pod_on(cluster, 1) != pod
    assert "maps adopted" in cluster.kubectl(f"{OURS} logs {pod_on(cluster, 1)}")


def test_idle_connections_count_after_the_agents_pod_is_replaced(cluster: Cluster) -> None:
    with withdrawn(cluster, 1), withdrawn(cluster, 2):
        idle = Clients(cluster, LOCAL, "tcp", interval_s=600)
        idle.wait_ready()
    cluster.kubectl(f"{OURS} delete {pod_on(cluster, 3)}")
    wait_for(lambda: pod_on(cluster, 3), "the new pod")
    roll_out(cluster)
    sessions = f"sessions --json --service {LOCAL}:80"
    assert json.loads(agent(cluster, 3, sessions)[1])["count"] == CLIENTS
    assert agent(cluster, 3, "drain --wait --deadline 2")[0] == 1
    wait_for_hops(cluster, [1, 2], KEPT)
    idle.stop()
    assert not idle.result()
    wait_for(lambda: json.loads(agent(cluster, 3, sessions)[1])["count"] == 0, "their close")
    agent(cluster, 3, "undrain")
    wait_for_hops(cluster, [1, 2, 3])


def test_key_is_rotated(cluster: Cluster) -> None:
    encoded = cluster.get(f"{OURS} secret pyxdp-gossip")["data"]["gossip.key"]
    old, new = base64.b64decode(encoded).decode().strip(), generate_key_line(os.urandom, 2)
    traffic = Traffic(cluster, KEPT + TWINS)
    with withdrawn(cluster, 3):
        for lines, ids in (((old, new), [1, 2]), ((new, old), [2, 1]), ((new,), [2])):
            patch = json.dumps({"stringData": {"gossip.key": "\n".join(lines)}})
            cluster.kubectl(f"{OURS} patch secret pyxdp-gossip --patch-file /dev/stdin", patch)
            wait_for_agents(cluster, lambda status, ids=ids: status["keys"] == ids, "the keys")
    assert_only_twins_broke(traffic)


def test_pod_may_only_change_the_label_of_its_own_node(cluster: Cluster) -> None:
    token_file = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    token = cluster.kubectl(f"{OURS} exec {pod_on(cluster, 1)} -- cat {token_file}")
    for words, is_allowed in (
        (f"label --overwrite node node1 {READY}=false", True),
        (f"label --overwrite node node2 {READY}=false", False),
        ("label node node1 other=true", False),
        ("label node node1 kubernetes.io/os-", False),
        ("annotate node node1 other=true", False),
        ("cordon node1", False),
        (f"{OURS} create secret generic other", False),
    ):
        done = cluster.attempt("router", f"kubectl --token {token} --dry-run=server {words}")
        assert ("ValidatingAdmissionPolicy" not in done.stderr) == is_allowed, (words, done.stderr)
        assert done.returncode == 0 or not is_allowed


def test_agent_restarts_while_the_api_server_is_down(cluster: Cluster) -> None:
    def agents() -> list[int]:
        return cluster.processes_on(1, "--kubernetes")

    traffic, (killed,) = Traffic(cluster, KEPT + TWINS), agents()
    cluster.stop_control_plane()
    hops = f"nexthop via {address_of(2)} nexthop via {address_of(3)}"
    cluster.run("router", "; ".join(f"ip route replace {vip} {hops}" for vip in KEPT + TWINS))
    os.kill(killed, signal.SIGKILL)
    (started,) = wait_for(lambda: [pid for pid in agents() if pid != killed], "a new agent")
    ready = Path(f"/proc/{started}/root/run/pyxdp-gossip/ready")
    ready.unlink(missing_ok=True)
    wait_for(ready.exists, "its ready file")
    hops += f" nexthop via {address_of(1)}"
    cluster.run("router", "; ".join(f"ip route replace {vip} {hops}" for vip in KEPT + TWINS))
    time.sleep(SETTLE_S)
    try:
        assert_only_twins_broke(traffic)
    finally:
        cluster.start_control_plane()
    assert len(status_of(cluster, 1)["services"]) == 6


def test_node_joins(cluster: Cluster) -> None:
    traffic = Traffic(cluster, KEPT + TWINS)
    cluster.start_node(4)
    wait_for(lambda: 4 in cluster.next_hops(CLUSTER), "the route to the new node")
    assert has_program(cluster, 4)
    wait_for_hops(cluster, [1, 2, 3, 4])
    assert_only_twins_broke(traffic)


def test_label_does_not_outlive_a_reboot_or_a_removal(cluster: Cluster) -> None:
    before = route_changes(cluster)
    cluster.power_off(4)
    cluster.start_node(4)
    wait_for(lambda: 4 not in labelled(cluster), "the removal of the stale label")
    assert not has_program(cluster, 4)
    wait_for(lambda: 4 in labelled(cluster), "the new label")
    assert has_program(cluster, 4)
    assert route_changes(cluster) != before

    cluster.kubectl("label node node1 node2 node3 test/edge=yes")
    cluster.run("router", f"helm upgrade {CHART} --set nodeSelector.test/edge=yes")
    wait_for(lambda: labelled(cluster) == [1, 2, 3] and not has_program(cluster, 4), "the removal")
    roll_out(cluster)
    cluster.kubectl("label node node4 test/withdrawn=true")
    wait_for_agents(cluster, lambda status: len(status["members"]) == 2, "the node to be forgotten")


def test_uninstallation_detaches_everything_and_breaks_nothing(cluster: Cluster) -> None:
    cluster.kubectl(f"annotate service {' '.join(map(name_of, KEPT))} test/selector-")
    wait_for_hops(cluster, [1, 2, 3])
    traffic = Traffic(cluster, KEPT)
    # The agent of node 1 is held until the kubelet signals it, and then meets a slow API server.
    (held,) = cluster.processes_on(1, "--kubernetes")
    status = Path(f"/proc/{held}/status")
    os.kill(held, signal.SIGSTOP)
    with ThreadPoolExecutor(1) as thread:
        helm = thread.submit(cluster.run, "router", f"helm uninstall pyxdp-gossip {OURS}")
        wait_for(lambda: f"ShdPnd:\t{0:016}" not in status.read_text(), "the kubelet's signal")
        os.kill(held, signal.SIGCONT)
        cluster.pause_api_server(7)
        helm.result()
    assert not broken(traffic.finish(), KEPT)
    assert not [node for node in (1, 2, 3) if has_program(cluster, node)]
    assert labelled(cluster) == []
    assert cluster.get(f"{OURS} secrets,leases,daemonsets")["items"] == []


def test_plain_manifest_is_current_and_works(cluster: Cluster) -> None:
    assert manifest.PATH.read_text() == manifest.render(), "run `make manifest`"
    text = manifest.PATH.read_text().replace(manifest.PLACEHOLDER, IMAGE)
    cluster.kubectl("apply -f -", text)
    wait_for(lambda: labelled(cluster) == [1, 2, 3, 4], "the labels")
    traffic = Traffic(cluster, KEPT + TWINS)
    with withdrawn(cluster, 2):
        pass
    assert_only_twins_broke(traffic)
    cluster.kubectl(f"{OURS} delete daemonset pyxdp-gossip --cascade=foreground")
    cluster.kubectl("delete --ignore-not-found --wait=false -f -", text)
    assert labelled(cluster) == []
    assert not [node for node in (1, 2, 3, 4) if has_program(cluster, node)]
