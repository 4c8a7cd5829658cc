# SPDX-License-Identifier: BSD-2-Clause
"""Controls a process of HTTP/3 clients, and starts the servers for them."""

from __future__ import annotations

import importlib.util
import json
from dataclasses import asdict, dataclass
from typing import Any, Final, Self

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.certificate import write_certificate
from pyxdp_gossip.popbox.crowd import Client
from pyxdp_gossip.popbox.processes import python_command

PORT: Final = 443
ALPN: Final = "h3"
HOST_HEADER: Final = b"x-host"  # The box's HTTP/1.1 proxies send the same header.
IDLE_TIMEOUT_S: Final = 600.0  # No test is this long, but some outlast the default of 60 s.
START_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Plan:
    """The workload of the HTTP/3 client process.

    Attributes:
        interval_s: The mean pause between two requests, with a jitter of 50% either way.
        stall_s: A connection is broken if a request gets no response for this long.
        datagram: The largest UDP payload, in bytes.
        body: The size of each request's body, in bytes.
        name: The server name, as in the server's certificate.
        first_port: The first of the consecutive source ports, or 0 to let the kernel choose them.
        short_hello: Whether the ClientHello fits into one datagram, without a post-quantum key.
    """

    vip: str = names.VIP4
    port: int = PORT
    connections: int = 100
    seed: int = 1
    interval_s: float = 1.0
    stall_s: float = 10.0
    datagram: int = 1200
    body: int = 0
    name: str = "popbox"
    first_port: int = 0
    short_hello: bool = False


@dataclass(frozen=True, slots=True)
class Report:
    """The outcomes of the connections so far.

    Attributes:
        broken: The number of connections that timed out, received a valid stateless reset, were
            closed, or received a response from a different host.
        reasons: Maps each reason to its number of broken connections.
        owners: Maps each host to its number of connections.
        broken_of: Maps each host to its number of broken connections.
        worst_answer_s: The longest response time of a live connection since the previous report.
    """

    connections: int
    broken: int
    reasons: dict[str, int]
    owners: dict[str, int]
    broken_of: dict[str, int]
    answers: int
    worst_answer_s: float


def is_installed() -> bool:
    """Returns whether aioquic is installed."""
    return importlib.util.find_spec("aioquic") is not None


def start_servers(box: Box) -> None:
    """Starts an HTTP/3 server for the box's VIP on each host."""
    write_certificate(box.folder)
    for host in box.host_ids:
        ready = box.host_folder(host) / "http3.ready"
        words = (box.vip, str(PORT), str(host), str(box.folder), str(ready))
        argv = python_command("pyxdp_gossip.popbox.http3.server", *words)
        box.start_on_host(host, "http3", argv).wait_until(ready.exists, "the HTTP/3 listener")


class Http3Crowd:
    """A context manager that runs HTTP/3 clients with long-lived connections."""

    def __init__(self, box: Box, plan: Plan) -> None:
        self._plan = plan
        argv = python_command("pyxdp_gossip.popbox.http3", json.dumps(asdict(plan)))
        self._client = Client(box.start_on_client(1, "http3", argv))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._client.stop()

    def wait_ready(self) -> Report:
        """Waits until each connection has received its first response or is broken."""
        return self._report("ready")

    def tell(self, command: str) -> None:
        """Sends one of the commands that `__main__.py` describes to the client process."""
        self._client.tell(do=command)

    def finish(self) -> Report:
        """Sends one more request on each connection, and returns the outcomes."""
        self.tell("finish")
        return self._report("result")

    def _report(self, name: str) -> Report:
        event: dict[str, Any] = self._client.wait_for(name, START_S + self._plan.connections)
        return Report(**{key: value for key, value in event.items() if key != "event"})
