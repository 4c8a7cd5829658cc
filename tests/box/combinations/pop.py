# SPDX-License-Identifier: BSD-2-Clause
"""Holds the state of one generated POP, which the values of its dimensions build and change."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from signal import Signals
from typing import Any, Final

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.processes import Process
from tests.box.lab import LabBox
from tests.box.situations.runner.situation import Clients
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.visitors import Visitors

HOSTS: Final = 3
REFUSED: Final = 2  # The exit status of an agent that cannot start.
SPECIAL: Final = 1  # The host that has the state, and that the first event affects.
ADMIN_PORT: Final = 22  # Each host accepts connections to its own address here.


@dataclass(slots=True)
class Pop:
    """A POP during one play.

    Attributes:
        family: The IP version of the clients, and of the hosts' addresses if the uplink has both.
        device: The interface that has a host's addresses.
        next_hops: The hosts that the router uses.
        spares: The hosts that an event may add.
        route: Makes the router use these hosts.
        addresses: Returns the `ip -batch` lines that give a host its addresses and routes.
        proxies: The process that serves each host's TCP port, with its signals to reload and stop.
        nodes: The servers that have a `Node` in place of an agent.
        without_carrier: The hosts whose link is down, or is not configured again yet.
        was_unreachable: The hosts whose link has been down.
        true_problems: The problem codes that the state and the events justify.
        out_of_service: The hosts that drain, or whose proxy has stopped.
        hides_listener: Whether the agents cannot notice that a proxy has stopped.
        has_unchecked_port: Whether a second port is behind NAT and has no health check. A draining
            host keeps its new clients and reports that, but the visitors do not use that port.
        rewrites_ports: Whether conntrack gives some sockets a random client port. A visitor from
            such a port opens on that socket's host.
        misplaced: Counts the visitors of each group that a hand-off should have served elsewhere.
        hand_off_problems: The codes of each host's hand-off problems while visitors arrived.
        visitors: The groups of clients that have connected after the agents started.
    """

    stage: Stage
    family: int
    mtu: int
    next_hops: list[int]
    spares: list[int]
    route: Callable[[list[int]], None]
    addresses: Callable[[int], str]
    device: str = "eth0"
    uplinks: tuple[str, ...] = ("eth0",)
    proxies: dict[int, tuple[Process, Signals, Signals]] = field(default_factory=dict)
    nodes: dict[int, Process] = field(default_factory=dict)
    without_carrier: set[int] = field(default_factory=set)
    was_unreachable: set[int] = field(default_factory=set)
    true_problems: set[str] = field(default_factory=set)
    out_of_service: set[int] = field(default_factory=set)
    hides_listener: bool = False
    has_unchecked_port: bool = False
    rewrites_ports: bool = False
    misplaced: Counter[str] = field(default_factory=Counter)
    hand_off_problems: dict[int, set[str]] = field(default_factory=dict)
    visitors: list[Visitors] = field(default_factory=list)

    @property
    def box(self) -> LabBox:
        return self.stage.box

    @property
    def vip(self) -> str:
        return names.VIP4 if self.family == 4 else names.VIP6

    def address_of(self, host: int) -> str:
        address = names.host_address(host)
        return address.ipv4 if self.family == 4 else address.ipv6

    def ip(self, host: int, lines: str) -> None:
        self.box.run_in(self.box.host_namespace(host), ["ip", "-batch", "-"], lines)

    def set(self, table: str, hosts: tuple[int, ...] = (), /, **keys: Any) -> None:
        """Sets keys in the files of these hosts, or of all."""
        for host in hosts or self.box.host_ids:
            self.stage.settings[host].setdefault(table, {}).update(keys)

    def add_service(self, port: int, protocol: str, **keys: Any) -> None:
        for settings in self.stage.settings.values():
            settings["service"].append(
                {"vip": self.vip, "port": port, "protocol": protocol, **keys}
            )

    def set_next_hops(self, hosts: list[int]) -> None:
        self.next_hops = hosts
        self.route(hosts)

    def on_refusal(self, error: BoxError) -> None:
        """Continues without agents if one has refused to start, and otherwise raises the error."""
        _, is_refusal, log = str(error).partition(f"exited with status {REFUSED}: ")
        if not is_refusal:
            raise error
        self.stage.reported = f"refused: {log.rpartition(' | ')[2]}"
        self.stage.has_agents = False
        for host in self.box.host_ids:
            if self.box.agent(host).process is not None:
                self.box.stop_agent(host)

    def has_agent(self, host: int) -> bool:
        """Returns whether an agent or a node runs on the host."""
        is_running = self.box.agent(host).process is not None or host in self.nodes
        return self.stage.has_agents and is_running and host not in self.box.dead_hosts


def _nothing(*_: object) -> None:
    pass


@dataclass(frozen=True, slots=True)
class Value:
    """One value of a dimension.

    Attributes:
        prepare: Runs before the clients connect.
        start: Runs when the agents have joined.
        verify: Runs when the events are over.
        clients: The clients that this value adds.
    """

    prepare: Callable[[Pop], object] = _nothing
    start: Callable[[Pop], object] = _nothing
    verify: Callable[[Pop], object] = _nothing
    clients: tuple[Clients, ...] = ()
