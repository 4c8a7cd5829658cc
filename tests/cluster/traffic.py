# SPDX-License-Identifier: BSD-2-Clause
"""Clients of the cluster's Services, each of which notices if it loses its pod."""

from __future__ import annotations

import itertools
import json
import socket
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterable
from contextlib import closing

from pyxdp_gossip.popbox.commands import in_namespace
from pyxdp_gossip.popbox.namespaces import call_inside
from tests.cluster.cluster import Cluster
from tests.waiting import wait_for

CLIENTS = 20  # The number of clients for each VIP and protocol.
INTERVAL_S = 0.5
TIMEOUT_S = 10
UDP_TRIES = 5
# The number of requests that a UDP client completes before it counts as ready. The agents learn a
# UDP session only after two replies that are at least a second apart.
UDP_REQUESTS_FIRST = 4
# The first source port of each group of UDP clients. A client with the port of an earlier one would
# continue that session, and so depend on forwarding even while the next hops do not change.
_first_ports = itertools.count(1024, CLIENTS)

Broken = Counter[str]
"""Maps each reason for a failure to the number of clients that failed for that reason."""


class Clients:
    """TCP connections or UDP clients that send a request twice a second, until `finish`."""

    def __init__(self, cluster: Cluster, vip: str, protocol: str, interval_s: float = INTERVAL_S):
        self._is_tcp = protocol == "tcp"
        self._address = vip, 80 if self._is_tcp else 5000
        self._interval_s = interval_s
        self._over = threading.Event()
        self._started: list[None] = []
        self._reasons: list[str] = []
        kind = socket.SOCK_STREAM if self._is_tcp else socket.SOCK_DGRAM
        sockets = call_inside(
            cluster.namespace("client"), lambda: [socket.socket(type=kind) for _ in range(CLIENTS)]
        )
        if not self._is_tcp:
            for port, client in enumerate(sockets, next(_first_ports)):
                client.bind(("", port))
        self._threads = [threading.Thread(target=self._run, args=(sock,)) for sock in sockets]
        for thread in self._threads:
            thread.daemon = True
            thread.start()

    def _run(self, client: socket.socket) -> None:
        pods: list[bytes] = []
        first = 1 if self._is_tcp else UDP_REQUESTS_FIRST
        try:
            with closing(client):
                client.settimeout(TIMEOUT_S if self._is_tcp else TIMEOUT_S / UDP_TRIES)
                client.connect(self._address)
                is_last = False
                while not is_last and len(set(pods)) < 2:
                    is_last = bool(pods) and self._over.wait(self._interval_s)
                    pods.append(self._request(client))
                    if len(pods) == first:
                        self._started.append(None)
            if len(set(pods)) > 1:
                self._reasons.append("other pod" if pods[-1] else "closed")
        except OSError as error:
            self._reasons.append(type(error).__name__ + " at the start" * (not pods))
        if len(pods) < first:
            self._started.append(None)

    def _request(self, client: socket.socket) -> bytes:
        for tries_left in reversed(range(1 if self._is_tcp else UDP_TRIES)):
            client.send(b"?\n")
            try:
                return client.recv(200)
            except TimeoutError:
                if not tries_left:
                    raise
        raise AssertionError

    def wait_ready(self) -> None:
        wait_for(lambda: len(self._started) == CLIENTS, "the first replies")

    def stop(self) -> None:
        self._over.set()

    def result(self) -> Broken:
        for thread in self._threads:
            thread.join()
        return Counter(self._reasons)


class Http3Clients:
    """HTTP/3 connections, in a process of their own."""

    def __init__(self, cluster: Cluster, vip: str) -> None:
        port = next(_first_ports)
        plan = {"vip": vip, "connections": CLIENTS, "stall_s": TIMEOUT_S, "first_port": port}
        # kube-proxy's NAT may send the two datagrams of a long ClientHello to different pods. That
        # fails about one handshake in 1,000, with or without agents.
        plan["short_hello"] = True
        command = [sys.executable, "-m", "pyxdp_gossip.popbox.http3", json.dumps(plan)]
        self._process = subprocess.Popen(
            [*in_namespace(cluster.namespace("client")), *command],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip

    def wait_ready(self) -> None:
        assert json.loads(self._process.stdout.readline())["event"] == "ready"

    def stop(self) -> None:
        print('{"do": "finish"}', file=self._process.stdin, flush=True)

    def result(self) -> Broken:
        with self._process:
            return Counter(json.loads(self._process.stdout.readline())["reasons"])


class Traffic:
    """TCP, UDP and HTTP/3 clients for each given VIP. The constructor waits until they connect."""

    def __init__(
        self,
        cluster: Cluster,
        vips: Iterable[str],
        protocols: Iterable[str] = ("tcp", "udp", "http3"),
    ) -> None:
        self._clients = {
            (vip, protocol): Http3Clients(cluster, vip)
            if protocol == "http3"
            else Clients(cluster, vip, protocol)
            for protocol in protocols
            for vip in vips
        }
        for clients in self._clients.values():
            clients.wait_ready()

    def finish(self) -> dict[tuple[str, str], Broken]:
        """Sends each client's last request, and returns what broke, by VIP and protocol."""
        for clients in self._clients.values():
            clients.stop()
        return {key: clients.result() for key, clients in self._clients.items()}
