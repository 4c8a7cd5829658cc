# SPDX-License-Identifier: BSD-2-Clause
"""Measures the XDP program's cost per packet with BPF_PROG_TEST_RUN, in a separate namespace.

The program is called through its entry program, as on an interface.

The kernel does not restore a frame between repeats, so there are two methods. If the program leaves
a frame unchanged, the same frame is simply repeated. All data then stays in the CPU cache, so the
cost depends on the number of instructions and not on memory latency.

A stray, in contrast, cannot be repeated, because the program encapsulates it. `stray.py`
therefore measures strays with a wrapper that restores the frame before each run.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

from bench.harness.machine import repeat
from bench.harness.world import World, inside
from bench.packet import answers, host_packets, own_sockets, stray, syn_through_stack
from pyxdp_gossip._native import pack_key4
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.programs.entry import PROGRAM
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.linux.bpf import libbpf
from pyxdp_gossip.session import Service

HOST: Final = "host"
VIP, CLIENT = IPv4Address("198.51.100.1"), IPv4Address("203.0.113.9")
PORT, CLIENT_PORT = 443, 51000
ACK, RST, SYN = 0x10, 0x04, 0x02


@dataclass(frozen=True, slots=True)
class Effort:
    """The sizes of the measurements.

    Attributes:
        repeats, runs: For packets that pass to the stack, the number of measurements and the
            number of program runs in each measurement.
        sessions, rounds: The number of sessions and rounds for strays. Each measurement has one
            run per session.
        own: The numbers of the host's own connections, for the rows of `host_packets.py`.
        syn_rounds: The number of rounds in `syn_through_stack.py`.
    """

    repeats: int = 7
    runs: int = 1_000_000
    sessions: int = 1_000_000
    rounds: int = 15
    own: tuple[int, ...] = (100_000, 1_000_000)
    syn_rounds: int = 101


FULL = Effort()
QUICK: Final = Effort(repeats=2, runs=1000, sessions=1000, rounds=2, own=(1000,), syn_rounds=2)


def frame(port: int, flags: int) -> bytes:
    """Returns a 60-byte Ethernet frame with an IPv4 TCP segment to the VIP."""
    tcp = struct.pack("!HHIIBBHHH", CLIENT_PORT, port, 1, 1, 0x50, flags, 0xFFFF, 0, 0)
    ip = struct.pack(
        "!BBHHHBBH4s4s", 0x45, 0, 40, 0, 0, 64, 6, 0, CLIENT.packed, VIP.packed
    )  # fmt: skip
    return (bytes(12) + b"\x08\x00" + ip + tcp).ljust(60, b"\0")


def settings(pins: Path, sessions: int = 1_000_000) -> DataplaneSettings:
    """Returns the settings for a host on the loopback interface of its own namespace."""
    service, datagrams = Service(VIP, PORT, "tcp"), Service(VIP, PORT, "udp", sessions="quic")
    config = Config.lan(
        host_id=1,
        interface="lo",
        services=[service, datagrams],
        group="239.192.7.1:7946",
        insecure=True,
        tables={
            "dataplane": {"plane": "xdp", "mode": "skb", "pins": str(pins)},
            "table": {"sessions_v4": sessions, "sessions_v6": 1_000},
        },
    )
    unlimited = replace(
        config.dataplane, flood_rate_pps=0, flood_new_rate_pps=0, too_big_rate_pps=0
    )
    return DataplaneSettings(
        replace(config, dataplane=unlimited),
        IPv4Address("127.0.0.1"),
        {service: 0, datagrams: 1},
    )


def run(seed: int, effort: Effort | None = None) -> list[dict[str, Any]]:
    """Returns a row for each kind of packet that passes, and the rows of the other modules."""
    effort = effort or FULL
    with World(HOST) as world:
        for address in (VIP, CLIENT):
            world.ip(HOST, f"addr add {address}/32 dev lo")
        world.ip(HOST, f"route add {own_sockets.CLIENTS} dev lo")
        with inside(world.namespace(HOST)), socket.socket(type=socket.SOCK_DGRAM) as server:
            # The XDP program does a socket lookup for each datagram until it finds the service's
            # UDP server. Bind one, so that these lookups are not measured.
            server.bind((str(VIP), PORT))
            rows = measure(world.pins / "host-1", seed, effort)
    return rows + [syn_through_stack.measure(n, effort.syn_rounds, seed) for n in effort.own]


@contextmanager
def connection() -> Iterator[None]:
    """Opens a listener for the service, and a connection to it from the client."""
    with socket.create_server((str(VIP), PORT)) as listener:
        source = (str(CLIENT), CLIENT_PORT)
        with socket.create_connection((str(VIP), PORT), source_address=source):
            accepted, _ = listener.accept()
            with accepted:
                yield


def measure(pins: Path, seed: int, effort: Effort) -> list[dict[str, Any]]:
    """Measures all rows in the calling thread's namespace."""
    with Dataplane(settings(pins)) as plane, connection():
        plane.owners.activate(1)
        plane.table4.put(pack_key4(CLIENT.packed, CLIENT_PORT, 0), 1)
        plane.maps.heartbeat(1 << 62)
        plane.maps.hand_off.switch(True)  # As with the file that `init` writes.
        # Skip conntrack lookups, as an agent does on a host without NAT rules.
        plane.program_config.set_tracked(False)
        with closing(plane.maps.load_entry()) as entry:
            ingress = entry.program_fd(PROGRAM)
            of_udp = answers.measure(
                plane, ingress, (VIP, PORT), CLIENT, repeats=effort.repeats, runs=effort.runs
            )
            of_tcp = passed(ingress, effort)
        frames = {stray.SYN: frame(PORT, SYN), stray.SEGMENT: frame(PORT, ACK)}
        rows = of_tcp + of_udp + strays(plane, frames, 0, seed, effort)
    for count in effort.own:
        rows += busy_host(pins, count, seed, effort.rounds)
    with Dataplane(settings(pins)) as plane:
        plane.maps.heartbeat(1 << 62)
        plane.maps.hand_off.switch(True)
        measured = strays(plane, {stray.DATAGRAM: datagram()}, 1, seed, effort)
        return rows + [row for row in measured if row["what"] != stray.HASH]


def busy_host(pins: Path, count: int, seed: int, rounds: int) -> list[dict[str, Any]]:
    """Returns the rows for a host that has `count` connections, and whose peer has as many."""
    with (
        Dataplane(settings(pins, max(1_000_000, 2 * count))) as plane,
        socket.create_server((str(VIP), PORT)),
        own_sockets.opened(VIP, PORT, count),
    ):
        plane.owners.activate(1)
        plane.maps.heartbeat(1 << 62)
        plane.program_config.set_tracked(False)
        segment, syn = frame(PORT, ACK), frame(PORT, SYN)
        return host_packets.measure(plane, segment, syn, count=count, rounds=rounds, seed=seed)


def datagram() -> bytes:
    """Returns a 60-byte IPv4 UDP frame with the start of a QUIC short-header packet."""
    client, service = (CLIENT, CLIENT_PORT), (VIP, PORT)
    return answers.frame(socket.IPPROTO_UDP, client, service, answers.SHORT[:18])


def strays(
    plane: Dataplane, frames: dict[str, bytes], slot: int, seed: int, effort: Effort
) -> list[dict[str, Any]]:
    """Returns the rows for the strays of one service."""
    return stray.measure(
        plane, frames, VIP, PORT, slot=slot, entries=effort.sessions, rounds=effort.rounds,
        seed=seed,
    )  # fmt: skip


def passed(program_fd: int, effort: Effort) -> list[dict[str, Any]]:
    """Returns the rows for packets that pass to the stack. Each row repeats a single packet."""
    kinds = {
        "no service": frame(80, ACK),
        "reset of an own session": frame(PORT, RST),  # A reset always needs a socket lookup.
        "SYN of an own session": frame(PORT, SYN),
    }
    rows = []
    for what, packet in kinds.items():

        def time_packet(packet: bytes = packet) -> float:
            run = libbpf.run_program(program_fd, packet, repeat=effort.runs)
            return float(run.duration_ns)

        timed = repeat(time_packet, effort.repeats)
        rows.append({"what": what, "entries": 1, "unit": "ns per packet", **timed})
    return rows
