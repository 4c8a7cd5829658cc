# SPDX-License-Identifier: BSD-2-Clause
"""Runs a UDP server on its own veth, and measures the CPU time of the server's host alone.

A veth normally receives in the sender's time. Here each end has NAPI threads, which have their own
CPU clocks. The host's time is that of the server and of its end's threads. The other end frees the
skbs that the host has sent, so that work is left out for every server.

The client, the threads and the server share one core at one real-time priority. None preempts
another, so each handles a whole burst in its turn, whatever the speed of the others.
"""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.harness import programs
from bench.harness.threads import cpu_ns_of, napi_threads_of, threads_of
from bench.harness.world import World, inside
from bench.library.udp_echo_server import ADDRESS, PORT
from bench.veth.link import HOST, HOST_ADDRESS, HOST_MAC, PEER_ADDRESS, SENDER, SENDER_MAC
from pyxdp_gossip import XskSocket, XskSockets
from pyxdp_gossip.popbox.agents import Agent, init_settings, write_key_file
from pyxdp_gossip.popbox.processes import Process, python_command

CLIENT_PORT: Final = 4000
CLIENT_FRAMES: Final = 16_384  # The client must not lose the answers to a server's whole queue.
CLIENT_IFINDEX: Final = 100  # This must match bpf/wire.bpf.c.
WIRE_IN, WIRE_OUT = "wire0", "wire1"
UNDERLAY: Final = "10.8.1.11"
TX_DROP_COLUMN: Final = 12  # Its index in a line of /proc/net/dev.
PRIORITY: Final = os.sched_param(1)


@dataclass(frozen=True, slots=True)
class Host:
    """A running server, and the client's end of its link.

    Attributes:
        sockets: receive the replies. A frame that one of them sends arrives on its queue, in an
            skb that the host must copy for XDP.
        wire: sends frames that arrive as from a NIC, but all on one queue.
        children: the ids of the server's child processes.
        napi, client_napi: the ids of the NAPI threads at each end of the link.
    """

    server: Process
    sockets: XskSockets
    wire: XskSocket
    children: Sequence[int]
    napi: Sequence[int]
    client_napi: Sequence[int]

    def cpu_ns(self) -> int:
        """Returns the CPU time that the host has used."""
        return cpu_ns_of([*self.napi, *self.children, *threads_of(self.server.pid)])

    def sent_by_stack(self) -> int:
        """Returns the number of datagrams that the host's ordinary sockets have sent."""
        lines = Path(f"/proc/{self.server.pid}/net/snmp").read_text().splitlines()
        names, values = (line.split() for line in lines if line.startswith("Udp:"))
        return int(values[names.index("OutDatagrams")])

    def dropped_by_link(self) -> int:
        """Returns the number of frames that the host sent while the veth's ring was full."""
        devices = Path(f"/proc/{self.server.pid}/net/dev").read_text().splitlines()[2:]
        return sum(int(line.split()[TX_DROP_COLUMN]) for line in devices)


@contextmanager
def serving(
    world: World, number: int, application: str, name: str, queues: int, *, has_node: bool
) -> Iterator[Host]:
    """Starts a server of `udp_echo_server.py` in the twin `number` of a world."""
    world, cpu = world.twin(number), max(os.sched_getaffinity(0))
    # A NAPI thread is found by its device's name, which must therefore be unique on the machine.
    host_device, client_device = (f"{end}{os.getpid():06x}{number:02x}" for end in "hc")
    _connect(world, host_device, client_device, queues)
    ready = world.folder / f"ready{number}"
    argv = python_command("bench.library.udp_echo_server", application, name, host_device)
    if has_node:
        _configure(world, host_device, ready.with_suffix(".toml"))
    with ExitStack() as stack:
        with inside(world.namespace(SENDER)):
            stack.enter_context(_attached("wire", "bench_wire", WIRE_OUT))
            wire = stack.enter_context(XskSocket.open(WIRE_IN, receive=False))
            sockets = stack.enter_context(
                XskSockets.open(client_device, udp=CLIENT_PORT, frames=CLIENT_FRAMES // queues)
            )
        if name.startswith("socket") and not has_node:  # A veth needs XDP for NAPI.
            with inside(world.namespace(HOST)):
                stack.enter_context(_attached("traffic", "bench_pass", host_device))
        server = world.start(HOST, f"server{number}", [*argv, str(ready)], cpu, world.cgroup)
        stack.callback(server.reap)
        server.wait_until(ready.exists, "its port")
        own = _start_napi_threads(world.namespace(HOST), host_device)
        children = _children_of(server)
        other = _start_napi_threads(world.namespace(SENDER), client_device)
        for thread in (*own, *other, *children, server.pid):
            _take_turns(thread, cpu)
        yield Host(server, sockets, wire, children, own, other)


@contextmanager
def taking_turns() -> Iterator[None]:
    """Gives the calling thread the core and the priority of the servers."""
    cpus, policy, priority = os.sched_getaffinity(0), os.sched_getscheduler(0), os.sched_getparam(0)
    try:
        _take_turns(0, max(cpus))
        yield
    finally:
        os.sched_setscheduler(0, policy, priority)
        os.sched_setaffinity(0, cpus)


@contextmanager
def on_separate_cores(host: Host) -> Iterator[None]:
    """Moves the calling thread and the client's end of the link away from the server's core.

    The server loses its priority for good, so that its NAPI threads preempt it, as interrupts do.
    """
    cpus = os.sched_getaffinity(0)
    for process in (host.server.pid, *host.children):
        os.sched_setscheduler(process, os.SCHED_OTHER, os.sched_param(0))
    try:
        for thread in (0, *host.client_napi):
            os.sched_setaffinity(thread, {min(cpus)})
        yield
    finally:
        os.sched_setaffinity(0, cpus)


def _take_turns(thread: int, cpu: int) -> None:
    os.sched_setaffinity(thread, {cpu})
    os.sched_setscheduler(thread, os.SCHED_FIFO, PRIORITY)


def _configure(world: World, device: str, path: Path) -> None:
    """Writes the file of `init`, with the server's port as the service."""
    world.ip(HOST, f"addr add {UNDERLAY}/24 dev {device}")
    folder = path.with_suffix(".d") / "host"
    folder.mkdir(parents=True)
    write_key_file(folder.parent / "gossip.key")
    agent = Agent(1, folder, "", world.cgroup, world.pins)
    service = {"vip": ADDRESS, "port": PORT, "protocol": "udp"}
    settings = init_settings()
    settings["gossip"]["members"] = [UNDERLAY]
    agent.configure({**settings, "service": [service]})
    agent.config.rename(path)


def _connect(world: World, host_device: str, client_device: str, queues: int) -> None:
    """Creates the link and the wire. The client's end is the host's default gateway."""
    like = f"numtxqueues {queues} numrxqueues {queues}"
    own = f"{client_device} index {CLIENT_IFINDEX} address {SENDER_MAC.hex(':')} {like}"
    peer = f"{host_device} address {HOST_MAC.hex(':')} {like} netns {world.namespace(HOST)}"
    world.ip(SENDER, f"link add {own} type veth peer name {peer}")
    world.ip(SENDER, f"link add {WIRE_IN} type veth peer name {WIRE_OUT}")
    for device in (client_device, WIRE_IN, WIRE_OUT):
        world.ip(SENDER, f"link set {device} up")
    world.ip(HOST, f"link set {host_device} up")
    world.ip(HOST, f"addr add {HOST_ADDRESS}/24 dev {host_device}")
    world.ip(HOST, f"neigh add {PEER_ADDRESS} lladdr {SENDER_MAC.hex(':')} dev {host_device}")
    world.ip(HOST, f"route add default via {PEER_ADDRESS}")


@contextmanager
def _attached(source: str, program: str, device: str) -> Iterator[None]:
    loaded = programs.load(source)
    with programs.attached(loaded.program_fd(program), socket.if_nametoindex(device)):
        yield


def _start_napi_threads(namespace: str, device: str) -> list[int]:
    """Moves a device's receive path into kernel threads, and returns their ids."""
    enable = f"echo 1 > /sys/class/net/{device}/threaded"
    subprocess.run(["ip", "netns", "exec", namespace, "sh", "-c", enable], check=True)
    return napi_threads_of(device)


def _children_of(process: Process) -> list[int]:
    found = subprocess.run(["pgrep", "-P", str(process.pid)], capture_output=True, check=False)
    return list(map(int, found.stdout.split()))
