# SPDX-License-Identifier: BSD-2-Clause
"""Measures what `hand_off` adds to a SYN in the XDP program and the stack together.

The program's socket lookup walks a hash chain of the kernel's table of connections. The stack walks
the same chain next, and finds it in the CPU's cache. So the program's time alone overstates the
cost. Here the SYNs cross a veth to a listener that answers with SYN cookies, all in one thread.
"""

from __future__ import annotations

import random
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any, Final

from bench.harness import programs
from bench.harness.machine import interleaved_order, paired
from bench.harness.world import World, inside
from bench.packet import own_sockets
from bench.veth import forwarders, link
from bench.veth.link import HOST, HOST_DEVICE, PORT, SENDER, SENDER_DEVICE, VIP
from pyxdp_gossip import XskSocket
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane

WHAT, WITHOUT = "SYN, program and stack", "without hand_off"
BATCH: Final = 1024  # The SYNs of one round.


def checksum(data: bytes) -> bytes:
    return (-int.from_bytes(data) % 0xFFFF).to_bytes(2)


def random_syn(chance: random.Random) -> bytes:
    addresses = (link.FIRST_CLIENT + chance.getrandbits(24)).packed + VIP.packed
    ip = struct.pack("!BBHIBB", 0x45, 0, 40, 0, 64, socket.IPPROTO_TCP)
    tcp = struct.pack("!HHIIBBH", chance.randrange(1024, 1 << 16), PORT, 1, 0, 0x50, 2, 0xFFFF)
    tcp += checksum(addresses + struct.pack("!HH", socket.IPPROTO_TCP, 20) + tcp) + bytes(2)
    ethernet = link.HOST_MAC + link.SENDER_MAC + b"\x08\x00"
    return ethernet + ip + checksum(ip + addresses) + addresses + tcp


def connect(world: World) -> None:
    """Links the two namespaces, and routes the host's SYN-ACKs to the sender."""
    mac = link.SENDER_MAC.hex(":")
    peer = f"{HOST_DEVICE} address {link.HOST_MAC.hex(':')} netns {world.namespace(HOST)}"
    world.ip(SENDER, f"link add {SENDER_DEVICE} address {mac} up type veth peer name {peer}")
    for command in (
        f"link set {HOST_DEVICE} up",
        f"addr add {link.HOST_ADDRESS}/24 dev {HOST_DEVICE}",
        f"addr add {VIP}/32 dev lo",
        f"route add {own_sockets.CLIENTS} dev lo",
        f"neigh add {link.PEER_ADDRESS} lladdr {mac} dev {HOST_DEVICE}",
        f"route add {link.FIRST_CLIENT}/8 via {link.PEER_ADDRESS}",
    ):
        world.ip(HOST, command)
    world.exec(HOST, "sysctl -qw net.ipv4.tcp_syncookies=2")


@contextmanager
def host_and_sender(world: World, sockets: int) -> Iterator[tuple[Dataplane, XskSocket]]:
    connect(world)
    with ExitStack() as stack:
        with inside(world.namespace(HOST)):
            stack.enter_context(socket.create_server((str(VIP), PORT)))
            stack.enter_context(own_sockets.opened(VIP, PORT, sockets))
            plane = stack.enter_context(Dataplane(forwarders.settings(world, sockets, {})))
            stack.callback(world.call, HOST, plane.detach)
            plane.owners.activate(forwarders.OWN_HOST)
            plane.maps.heartbeat(1 << 62)
            plane.program_config.set_tracked(False)
            plane.attach_packets()
        with inside(world.namespace(SENDER)):
            sink = stack.enter_context(closing(programs.load("host_packets", {"order": 1})))
            index = socket.if_nametoindex(SENDER_DEVICE)
            stack.enter_context(programs.attached(sink.program_fd("bench_nothing"), index))
            sender = stack.enter_context(XskSocket.open(SENDER_DEVICE, receive=False))
        yield plane, sender


def measure(sockets: int, rounds: int, seed: int) -> dict[str, Any]:
    """Returns the row for a host with this many open sockets."""
    chance = random.Random(seed)
    times: dict[bool, list[float]] = {True: [], False: []}
    with World(SENDER, HOST) as world, host_and_sender(world, sockets) as (plane, sender):
        for is_on in interleaved_order(list(times), rounds):
            syns = [random_syn(chance) for _ in range(BATCH)]
            plane.maps.hand_off.switch(is_on)
            began = time.thread_time_ns()
            sender.send(syns)
            times[is_on].append((time.thread_time_ns() - began) / BATCH)
        answered = int(world.exec(HOST, "nstat -asz TcpExtSyncookiesSent").split()[2])
    if answered != 2 * rounds * BATCH:
        raise RuntimeError(f"{answered} of {2 * rounds * BATCH} SYNs were answered")
    compared = paired(times[True], WITHOUT, times[False])
    return {"what": WHAT, "entries": sockets, "unit": "ns per packet", **compared, "rounds": rounds}
