# SPDX-License-Identifier: BSD-2-Clause
"""Runs a POP whose agents hand off new connections, and lets a test disturb its proxies."""

from __future__ import annotations

import os
import signal
import socket
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from pyxdp_gossip.popbox.stream import HOST_HEADER, REQUEST, Counts, Plan, Stream
from tests.box.control import request
from tests.box.lab import LabBox
from tests.waiting import WAIT_TIMEOUT_S, wait_for

FAST_OPEN_KEY = "00000001-00000002-00000003-00000004"
CHECKED = [{"vip": names.VIP4, "port": 80, "protocol": "tcp", "check": f"tcp://{names.VIP4}:80"}]
"""A service with a check, whose takers are preferred even if they are no next hop."""


class Pop:
    """A box whose hosts have no agents until `start_agents`."""

    def __init__(self, box: LabBox, *, fast_open: bool = False) -> None:
        self.box = box
        self.has_agents = False
        self._fast_open = fast_open
        if fast_open:
            for host in box.host_ids:
                self.box.shell(host, "echo 3 > /proc/sys/net/ipv4/tcp_fastopen")
                self.box.shell(host, f"echo {FAST_OPEN_KEY} > /proc/sys/net/ipv4/tcp_fastopen_key")

    def start_agents(self, hosts: Iterable[int] | None = None, **tables: Any) -> None:
        dataplane = {"hand_off": True, **tables.pop("dataplane", {})}
        self.box.start_agents(hosts, {"dataplane": dataplane, **tables})
        self.has_agents = True

    def service(self, host: int) -> dict[str, Any]:
        """Returns the status of the first service that has the box's VIP."""
        return next(
            service
            for service in self.box.status(host)["services"]
            if self.box.vip in service["service"]
        )

    def wait_takers(self, host: int, takers: Iterable[int]) -> None:
        wanted = set(takers) - {host}
        wait_for(lambda: set(self.service(host)["takers"]) == wanted, f"{host} has takers {wanted}")

    def wait_all_offer(self) -> None:
        for host in self.box.live_hosts() if self.has_agents else ():
            self.wait_takers(host, self.box.live_hosts())

    def drain_to(self, host: int, takers: Iterable[int]) -> None:
        """Drains a host, and opens connections until it prefers exactly these takers."""
        self.drain(host)
        with self.stream():
            self.wait_takers(host, takers)

    def drain(self, host: int) -> None:
        if self.has_agents:
            request(self.box, host, "drain")

    def undrain(self, host: int) -> None:
        if self.has_agents:
            request(self.box, host, "undrain")

    def total(self, counter: str) -> int:
        """Returns the sum of a counter of the data path over all live hosts."""
        hosts = self.box.live_hosts()
        return sum(self.box.agent_stats(host)["dataplane"][counter] for host in hosts)

    @contextmanager
    def hanging(self, host: int) -> Iterator[None]:
        """Stops the processes of a host's proxy, which keeps its listeners."""
        running = [
            process for process in self.box.processes_on(host) if process.popen.poll() is None
        ]
        pid = next(
            process.pid
            for process in reversed(running)
            if process.name.startswith(("ng", "haproxy"))
        )
        children = Path(f"/proc/{pid}/task/{pid}/children")
        is_nginx = Path(f"/proc/{pid}/comm").read_text() == "nginx\n"
        workers = wait_for(lambda: children.read_text().split(), "workers") if is_nginx else [pid]
        for worker in workers:
            os.kill(int(worker), signal.SIGSTOP)
        try:
            yield
        finally:
            for worker in workers:
                os.kill(int(worker), signal.SIGCONT)

    def stream(self, **plan: Any) -> Stream:
        """Returns a stream whose clients never give up on a slow machine."""
        defaults = {"timeout_s": WAIT_TIMEOUT_S, "fast_open": self._fast_open}
        return Stream(self.box, Plan(self.box.vip, self.box.port, **defaults | plan))

    def connect(self, count: int = 200, **plan: Any) -> Counts:
        """Opens at least `count` connections, and returns their outcomes."""
        with self.stream(**plan) as clients:
            clients.wait_opened(count)
            return clients.finish()

    def burst(self, count: int, resume: Callable[[], object]) -> Counter[str]:
        """Opens connections at once, calls `resume`, and counts the responses by host."""
        address = self.box.vip, self.box.port
        with ExitStack() as stack:
            with inside(self.box.client_namespace(1)):
                clients = [socket.create_connection(address, WAIT_TIMEOUT_S) for _ in range(count)]
            resume()
            for client in clients:
                stack.enter_context(client).sendall(REQUEST)
            return Counter(HOST_HEADER.findall(client.recv(4096))[0].decode() for client in clients)
