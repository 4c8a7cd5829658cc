# SPDX-License-Identifier: BSD-2-Clause
"""Sets up Traefik as an ingress controller, behind two Services that BIRD announces by BGP."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from pyxdp_gossip.agent.kubernetes.desired import KEEP
from tests.cluster.cluster import IMAGE, ROUTER, Cluster, address_of
from tests.cluster.stage import avoiding, daemon_set, name_of, service, wait_for_hops
from tools.cluster_programs import BIN

WEB, WEB_TWIN = "198.51.100.21", "198.51.100.22"
NODES: Final = (1, 2, 3)
AWAY: Final = "test/no-traefik"  # A node with this label has no Traefik.
ENDLESS_SERVER: Final = """
import socketserver
class Endless(socketserver.BaseRequestHandler):
    def handle(self):
        if self.request.recv(4096):
            self.request.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n")
            while True:
                self.request.sendall(bytes(65536))
socketserver.ThreadingTCPServer.request_queue_size = 128
socketserver.ThreadingTCPServer(("", 8080), Endless).serve_forever()
"""
# The image's stop signal is SIGHUP, which the shell turns into SIGTERM.
RUN_TRAEFIK: Final = (
    "/opt/traefik --providers.kubernetesingress --entrypoints.web.address=:80 --ping "
    "--global.checknewversion=false --global.sendanonymoususage=false & "
    "trap 'kill $!' HUP TERM; wait; wait"
)
RESOURCES: Final = (
    "services,secrets,nodes,namespaces,configmaps,endpointslices.discovery.k8s.io,"
    "ingresses.networking.k8s.io,ingressclasses.networking.k8s.io"
)


def _bird_configs() -> Iterator[tuple[str, str]]:
    sessions = "".join(
        f"protocol bgp node{node} {{ local as 65000; neighbor {address_of(node)} as 65001; "
        "connect delay time 1; error wait time 1, 1; ipv4 { import all; export none; }; }\n"
        for node in NODES
    )
    kernel = "protocol kernel { merge paths on; ipv4 { export all; }; }"
    yield "router", f"router id {ROUTER}; protocol device {{}}\n{sessions}{kernel}"
    for node in NODES:
        yield f"node{node}", (
            f"router id {address_of(node)}; protocol device {{}}\n"
            "protocol kernel { kernel table 100; learn; scan time 1; ipv4 { import all; }; }\n"
            f"protocol bgp {{ local as 65001; neighbor {ROUTER} as 65000; connect delay time 1; "
            "error wait time 1, 1; ipv4 { import none; export all; }; }"
        )  # fmt: skip


def _objects() -> Iterator[dict[str, Any]]:
    image = {"image": IMAGE, "imagePullPolicy": "Never"}
    container = image | {
        "name": "traefik",
        "command": ["sh", "-c", RUN_TRAEFIK],
        "volumeMounts": [{"name": "program", "mountPath": "/opt/traefik"}],
        "readinessProbe": {"httpGet": {"path": "/ping", "port": 8080}, "periodSeconds": 1},
    }
    yield daemon_set(
        "traefik",
        containers=[container],
        serviceAccountName="traefik",
        affinity=avoiding(AWAY),
        volumes=[{"name": "program", "hostPath": {"path": str((BIN / "traefik").resolve())}}],
    )
    yield daemon_set(
        "files",
        containers=[image | {"name": "files", "command": ["python3", "-c", ENDLESS_SERVER]}],
        nodeSelector={"kubernetes.io/hostname": "node1"},
        terminationGracePeriodSeconds=1,
    )
    yield {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "files"},
        "spec": {"selector": {"app": "files"}, "ports": [{"port": 8080}]},
    }
    for vip, keep in ((WEB, "true"), (WEB_TWIN, "false")):
        manifest = service(vip, "Local", selector={"app": "traefik"}, ports=[{"port": 80}])
        manifest["metadata"]["annotations"] |= {"test/bird": "", KEEP: keep}
        yield manifest


@contextmanager
def serving(cluster: Cluster) -> Iterator[None]:
    """Serves an endless download at WEB and WEB_TWIN, on all nodes."""
    with ExitStack() as stack:
        for name, text in _bird_configs():
            path = cluster.folder / f"bird-{name}.conf"
            path.write_text(text)
            cluster.spawn(f"bird-{name}", name, "bird", "-f", "-c", str(path), "-s", f"{path}.ctl")
            stack.callback(cluster.kill, f"bird-{name}")
        cluster.run("router", f"""
            kubectl create serviceaccount traefik
            kubectl create clusterrole traefik --verb get,list,watch --resource {RESOURCES}
            kubectl create clusterrolebinding traefik --clusterrole traefik \\
                --serviceaccount default:traefik
            kubectl create ingress web '--rule=/*=files:8080'
        """)  # fmt: skip
        cluster.apply(*_objects())
        services = f"service/{name_of(WEB)} service/{name_of(WEB_TWIN)}"
        stack.callback(cluster.kubectl, f"delete daemonset/traefik daemonset/files {services}")
        wait_for_hops(cluster, list(NODES), (WEB, WEB_TWIN))
        yield


def set_sessions(cluster: Cluster, verb: str, *nodes: int) -> None:
    """Runs `enable` or `disable` for the router's BGP sessions with some nodes."""
    for node in nodes:
        cluster.run("router", f"birdc -s {cluster.folder}/bird-router.conf.ctl {verb} node{node}")
