# SPDX-License-Identifier: BSD-2-Clause
"""Builds a box in which a real agent, on a CPU of its own, meets a POP of stand-ins."""

from __future__ import annotations

import json
import os
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Final

from bench.scaling import clients
from bench.scaling.cpu import running_on
from bench.scaling.stand_ins import FIRST, MEASURED, OWNER
from bench.scaling.stand_ins.process import Totals
from pyxdp_gossip.popbox import Box, commands, names
from pyxdp_gossip.popbox.agents import GOSSIP_PORT, init_settings
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.processes import Process, python_command

OWN_CONNECTIONS: Final = 1000  # Every peer requests these sessions from the measured agent.
MOVED_CONNECTIONS: Final = 20
# The owner's agent shares a CPU with the stand-ins, and would slow them if it read their gossip.
OWNER_FIREWALL: Final = f"""table ip stand_ins {{
chain input {{
type filter hook input priority 0
udp dport {GOSSIP_PORT} ip saddr >= {names.host_address(FIRST).ipv4} drop
}}
}}
"""
LOG_VALUE: Final = re.compile(r"(\w+)=(?:'([^']*)'|(\S+))")


@dataclass(frozen=True, slots=True)
class LargePop:
    """A POP in which all hosts run, except for the measured host's agent.

    Attributes:
        sessions: The open sessions of all stand-ins together.
        moved: The owner's connections. Their packets are strays at the measured host.
    """

    box: Box
    hosts: int
    sessions: int
    stand_ins: Process
    moved: list[socket.socket]
    agent_cpu: int

    def start_agent(self) -> None:
        """Starts the measured agent, and waits until its programs are attached."""
        with running_on([self.agent_cpu]):
            self.box.agent(MEASURED).spawn(init_settings())
        self.agent.wait_until(lambda: bool(self.logged("joining")), "the start of the join")

    @property
    def agent(self) -> Process:
        """The measured agent's process."""
        process = self.box.agent(MEASURED).process
        assert process is not None
        return process

    def logged(self, event: str) -> list[dict[str, str]]:
        """Returns the values of each line with this event in the measured agent's log."""
        return [
            {key: text or word for key, text, word in LOG_VALUE.findall(line)}
            for line in self.agent.log.read_text().split("\n")[:-1]
            if f"event='{event}'" in line
        ]

    def command(self, *words: str | int) -> Totals:
        """Sends a command to the stand-ins, and returns their totals."""
        pipes = self.stand_ins.popen
        assert pipes.stdin is not None
        assert pipes.stdout is not None
        if pipes.poll() is None:
            pipes.stdin.write(json.dumps(words).encode() + b"\n")
            pipes.stdin.flush()
        if not (line := pipes.stdout.readline()):
            raise BoxError(f"the stand-ins exited: {self.stand_ins.log_tail()}")
        return Totals(*json.loads(line))


def _start_stand_ins(box: Box, hosts: int, sessions: int) -> Process:
    namespace, agent = box.host_namespace(FIRST), box.agent(MEASURED)
    addresses = (names.host_address(host).ipv4 for host in range(FIRST + 1, hosts + 1))
    lines = "".join(f"addr add {address}/24 dev eth0\n" for address in addresses)
    box.run_in(namespace, ["ip", "-batch", "-"], lines)
    box.run_in(namespace, ["ethtool", "-K", "eth0", "tx", "off"])
    agent.configure(init_settings())
    arguments = map(str, (agent.config, hosts, sessions))
    argv = python_command("bench.scaling.stand_ins.process", *arguments)
    return box.start_on_host(FIRST, "stand-ins", argv, piped=True)


def _connect(box: Box, host: int, count: int, stack: ExitStack) -> list[socket.socket]:
    box.set_next_hops([host])
    connections = []
    for _ in range(count):
        connections.append(stack.enter_context(clients.connect(box)))
        clients.request(connections[-1])
    return connections


@contextmanager
def large_pop(hosts: int, sessions: int) -> Iterator[LargePop]:
    """Builds a POP of two real hosts, and of stand-ins that each have `sessions`."""
    commands.require_programs("nft")
    *others, agent_cpu = sorted(os.sched_getaffinity(0))
    with running_on(others or [agent_cpu]), Box(hosts=FIRST) as box, ExitStack() as stack:
        box.run_in(box.host_namespace(OWNER), ["nft", "-f", "-"], OWNER_FIREWALL)
        box.start_agent(OWNER, init_settings())
        _connect(box, MEASURED, OWN_CONNECTIONS, stack)
        moved = _connect(box, OWNER, MOVED_CONNECTIONS, stack)
        stand_ins = _start_stand_ins(box, hosts, sessions)
        pop = LargePop(box, hosts, (hosts - OWNER) * sessions, stand_ins, moved, agent_cpu)
        pop.command("count")  # The reply comes when all stand-ins have their sessions.
        yield pop
