# SPDX-License-Identifier: BSD-2-Clause
"""Checks that the agents leave the hosts' own connections and their network state alone."""

from __future__ import annotations

import socket
import threading
from collections import Counter
from typing import Final

from pyxdp_gossip.linux.bpf import tcx
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import LEAVE
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.combinations.agents import ANNOUNCE_TABLE
from tests.box.combinations.pop import ADMIN_PORT, Pop
from tests.box.situations.runner.measured import LIMIT_S
from tests.box.sockets import FAMILIES
from tests.kernel.tc_programs import tc_programs

PAUSE_S: Final = 0.5
BACKLOG: Final = 1024  # No connection is accepted, so all of a play must fit.
STATE: Final = """ip -o address; ip -o link; ip -o maddress; tc qdisc
ip -o -4 route show table all; ip -o -6 route show table all
ip neighbour | grep -E 'managed|extern' || true
"""


class OwnConnections:
    """Connects from each host to an origin and from outside to each host, until `stop`."""

    def __init__(self, pop: Pop) -> None:
        self._pop = pop
        self._listeners: list[socket.socket] = []
        self._threads: list[threading.Thread] = []
        self._stopped = threading.Event()
        self._failures: Counter[tuple[int, str]] = Counter()
        box, client = pop.box, names.client_address(1)
        outside, origin = box.client_namespace(1), client.ipv4 if pop.family == 4 else client.ipv6
        self._listen(outside)
        for host in box.host_ids:
            space = box.host_namespace(host)
            self._listen(space)
            for way in (("outgoing", space, origin), ("incoming", outside, pop.address_of(host))):
                thread = threading.Thread(target=self._repeat, args=(host, *way), daemon=True)
                self._threads.append(thread)
                thread.start()

    def _listen(self, space: str) -> None:
        family = FAMILIES[self._pop.family]
        with inside(space):
            made = socket.create_server(("", ADMIN_PORT), family=family, backlog=BACKLOG)
        self._listeners.append(made)

    def _repeat(self, host: int, way: str, space: str, address: str) -> None:
        with inside(space):
            while not self._stopped.wait(PAUSE_S) and host not in self._pop.box.dead_hosts:
                was_connected = host not in self._pop.without_carrier
                try:
                    socket.create_connection((address, ADMIN_PORT), LIMIT_S).close()
                except OSError:
                    is_connected = host not in self._pop.without_carrier
                    self._failures[host, way] += was_connected and is_connected

    def stop(self) -> list[str]:
        """Returns a message for each host whose connections failed while its link was up."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        for listener in self._listeners:
            listener.close()
        failed = (failure for failure in self._failures.items() if failure[1])
        return [f"{count} {way} connections of host {host} failed" for (host, way), count in failed]


def network_state(pop: Pop, host: int) -> set[str]:
    """Returns the lines that describe a host's network. Announced routes are meant to stay."""
    lines = pop.box.shell(host, STATE).splitlines()
    with inside(pop.box.host_namespace(host)):
        lines += [f"{tc_programs(pop.device, way)} programs at {way}" for way in tcx.ATTACH_TYPES]
    return {" ".join(line.split()) for line in lines if f"table {ANNOUNCE_TABLE}" not in line}


def remove_agents(pop: Pop) -> None:
    """Stops the agents and the nodes, and runs `detach` after a node or a killed agent."""
    box = pop.box
    for host in box.live_hosts() if pop.stage.has_agents else ():
        if host in pop.nodes:
            pop.nodes[host].stop(LEAVE)
            box.output(host, "detach")
        elif box.agent(host).process is not None:
            box.stop_agent(host)
        elif box.agent(host).log.exists():
            box.output(host, "detach")
