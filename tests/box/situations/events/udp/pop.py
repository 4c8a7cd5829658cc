# SPDX-License-Identifier: BSD-2-Clause
"""Makes a situation of a scene, which is a function that brings its own UDP servers and clients."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from itertools import count
from typing import Any, Final, NamedTuple

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from pyxdp_gossip.popbox.processes import Process
from pyxdp_gossip.session import Session
from tests.box.host_maps import HostMaps
from tests.box.http3.pop import is_bound
from tests.box.situations.runner.situation import Event, Situation
from tests.box.situations.runner.stage import Stage

HOSTS: Final = (1, 2, 3)
VIP: Final = names.VIP4
# A client counts as harmed if it is not served within this time. The time is far below the idle
# timeouts of the agents and the servers (300 s), which would otherwise hide the harm.
PATIENCE_S: Final = 90.0
# A scene waits only this long for clients that cannot be served without agents.
HOPELESS_S: Final = 1.0
# Two exchanges make a session if they are at least a second apart.
REPLY_GAP_S: Final = 1.2
FIRST_PORT: Final = 20_000  # The clients' ports lie below the kernel's ephemeral ports.
DATAGRAM_MAX: Final = 2048
POLL_S: Final = 0.1


class Count(NamedTuple):
    """The number of clients that a scene harmed, and the number that it could have harmed."""

    harmed: int
    of: int


Counts = dict[str, Count]
"""Maps the description of each kind of harm to its count."""


def service_on(port: int) -> dict[str, Any]:
    return {"vip": VIP, "port": port, "protocol": "udp"}


class Pop:
    """A box during one play of a scene.

    Attributes:
        stack: Releases all that the scene has opened. It is closed only after the agents' logs are
            read, because the agents report the servers that it stops.
    """

    def __init__(self, stage: Stage) -> None:
        self.box, self.has_agents = stage.box, stage.has_agents
        self.stack = stage.cleanup
        self._stage = stage
        self._ports = count(FIRST_PORT)

    def start_agents(self, *ports: int) -> None:
        """Starts the agents with a UDP service on each port, unless this play is the control.

        A service keeps the keys that the situation's settings give it.
        """
        for settings in self._stage.settings.values():
            own = {
                service["port"]: service
                for service in settings["service"]
                if service["protocol"] == "udp"
            }
            settings["service"] = [own.get(port) or service_on(port) for port in ports]
        self._stage.start_agents(HOSTS)

    def start_server(self, host: int, name: str, argv: list[str], port: int) -> Process:
        """Starts a server, and waits until it has bound its UDP port."""
        server = self.box.start_on_host(host, name, argv)
        server.wait_until(lambda: is_bound(self.box, host, port), f"port {port} bound", PATIENCE_S)
        return server

    def on_router(self, script: str) -> None:
        self.box.run_in(self.box.router_namespace(), ["sh", "-e", "-s"], script)

    def hash_addresses(self, clients: int) -> list[str]:
        """Makes the router hash only addresses, as a protocol with several ports requires.

        Returns:
            That many further addresses, which the clients' namespace now has.
        """
        addresses = [f"192.0.2.{number}" for number in range(1, clients + 1)]
        lines = "".join(f"address replace {address}/32 dev eth0\n" for address in addresses)
        self.box.run_in(self.box.client_namespace(1), ["ip", "-batch", "-"], lines)
        link = f"via {names.client_address(1).ipv4} dev {names.client_port(1)} onlink"
        self.on_router(f"ip route replace 192.0.2.0/24 {link}")
        self.on_router("echo 0 > /proc/sys/net/ipv4/fib_multipath_hash_policy")
        return addresses

    def connect(self, port: int, source: str = "") -> socket.socket:
        """Returns a non-blocking client socket whose source port this play has not yet used."""
        with inside(self.box.client_namespace(1)):
            made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.stack.enter_context(made)
        made.bind((source, next(self._ports)))
        made.connect((VIP, port))
        return made

    def knows_owners(self, owners: Mapping[socket.socket, int]) -> bool:
        """Returns whether all hosts' tables name each client's owner, or True in the control."""
        for host in self.box.host_ids if self.has_agents else ():
            with closing(HostMaps(self.box, host)) as maps:
                entries = [maps.entry(_session(client)) for client in owners]
            if [entry and entry.owner for entry in entries] != list(owners.values()):
                return False
        return True

    @contextmanager
    def responder(
        self, host: int, address: tuple[str, int], reply: Callable[[bytes], bytes]
    ) -> Iterator[socket.socket]:
        """Runs a thread that replies to each datagram at an address of a host."""
        with inside(self.box.host_namespace(host)):
            server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind(address)
        server.settimeout(POLL_S)
        stop = threading.Event()

        def serve() -> None:
            while not stop.is_set():
                with suppress(TimeoutError):
                    data, peer = server.recvfrom(DATAGRAM_MAX)
                    server.sendto(reply(data), peer)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield server
        finally:
            stop.set()
            thread.join()
            server.close()


def _session(client: socket.socket) -> Session:
    ends = (client.getsockname(), client.getpeername())
    return Session.udp(*(f"{address}:{port}" for address, port in ends))


Scene = Callable[[Pop], Counts]


def situation(
    name: str,
    sentence: str,
    scene: Scene,
    *,
    needs_agents: bool = False,
    **more: Any,
) -> Situation:
    """Returns the situation in which agents must harm no client of a scene.

    Args:
        needs_agents: Whether the control harms clients. Otherwise it must harm none either.
        more: Further attributes of the situation.
    """

    def act(stage: Stage) -> None:
        counts = scene(Pop(stage))
        assert all(count.of for count in counts.values()), f"a group is empty: {counts}"
        is_harmed = any(count.harmed for count in counts.values())
        assert stage.has_agents or is_harmed == needs_agents, f"the control has {counts}"
        for harm, tally in counts.items():
            stage.count_broken(harm, tally.harmed)

    box, events = {"proxy": "none"}, (Event(0, act),)
    plain = Situation(name, sentence, events, len(HOSTS), mix=(), box=box, settle_s=0, late=HOSTS)
    return replace(plain, **more)
