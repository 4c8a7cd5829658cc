# SPDX-License-Identifier: BSD-2-Clause
"""Measures the XDP program's cost for each kind of packet on a host with many open sockets.

Each packet belongs to a different session, and the sessions come in random order. The kinds take
turns, and each is compared with a forwarded stray, which needs nothing but the session table.
"""

from __future__ import annotations

import random
import struct
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from socket import htons
from typing import Any, Final

from bench.harness import programs
from bench.harness.machine import alone, interleaved_order, paired
from bench.packet import own_sockets
from bench.table.lookup import headers_to
from pyxdp_gossip import Umem, XskSocket
from pyxdp_gossip._native import pack_key4
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.forward.templates import HeaderTemplate
from pyxdp_gossip.forward.tunnel_receiver import PeerCookies
from pyxdp_gossip.linux.bpf import libbpf

OWN_HOST, OTHER_HOST = 1, 2
OTHER_ADDRESS: Final = IPv4Address("192.0.2.2")
PROGRAM: Final = "xg_redirect"
OURS, NOTHING = range(2)  # The indexes in the map `measured`.
FRAME_LEN, ETH_LEN, OUTER_LEN = 104, 14, 44
FEED: Final = struct.Struct(f"<{FRAME_LEN}s5I4x")  # struct feed
SESSION: Final = struct.Struct("<4sHxx")  # struct session
GRANT: Final = struct.Struct("=Q24x2Q")  # `redirected`, `granted` and `granted_len` of xg_queue
# The three groups of sessions in the map `order`: owned by this host, owned by another host, and
# not in the session table.
OWN, FOREIGN, NEW = range(3)


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of packet.

    Attributes:
        verdict: the counter that each packet must raise.
        step: the bytes by which a session's acknowledgement number advances with each packet.
    """

    what: str
    group: int
    verdict: str
    step: int = 2896  # Two full-sized segments.


FORWARDED: Final = Kind("forwarded stray", FOREIGN, "stray_forwarded")
TO_LOOP: Final = Kind("stray passed to the AF_XDP loop", FOREIGN, "redirected")
RECEIVED: Final = Kind("received stray", OWN, "delivered_stray")
OWN_SEGMENT: Final = Kind("own connection, ACK of two segments", OWN, "passed_own")
OWN_DOWNLOAD: Final = Kind("own connection, ACK of 64 KiB", OWN, "passed_own", step=1 << 16)
NEW_SYN: Final = Kind("SYN", NEW, "passed_syn")
CHECKED_SYN: Final = Kind("SYN, with hand_off", NEW, "passed_syn")
KINDS: Final = (FORWARDED, TO_LOOP, RECEIVED, OWN_SEGMENT, OWN_DOWNLOAD, NEW_SYN, CHECKED_SYN)


class Feeder:
    """Feeds the XDP program with the packets of `count` sessions of each group."""

    def __init__(self, plane: Dataplane, count: int, seed: int) -> None:
        self._plane, self._count = plane, count
        self._acked: Counter[int] = Counter()
        self._object = programs.load("host_packets", {"order": 3 * count})
        self._entry = plane.maps.load_entry()
        with memoryview(self._object.maps["order"].memory()) as order:
            order[: 3 * count * SESSION.size] = fill(plane, count, seed)
        fds = self._entry.program_fd(PROGRAM), self._object.program_fd("bench_nothing")
        for index, fd in enumerate(fds):
            self._object.maps["measured"].update(struct.pack("I", index), struct.pack("I", fd))

    def close(self) -> None:
        """Frees the programs."""
        self._object.close()
        self._entry.close()

    def time(self, kind: Kind, frame: bytes) -> float:
        """Sends one packet of each session, and returns the ns per packet without the feeding."""
        self._plane.maps.hand_off.switch(kind is not NEW_SYN)
        self._acked[kind.group] += kind.step
        self._plane.program_config.set_forwarding("copy" if kind is TO_LOOP else "xdp")
        before = self._counter(kind)
        whole, feeding = (self._run(program, kind, frame) for program in (OURS, NOTHING))
        counted = self._counter(kind) - before
        if counted != self._count:
            raise RuntimeError(f"{kind.what}: {counted} of {self._count} runs ended as they should")
        return max(1.0, whole - feeding)

    def _counter(self, kind: Kind) -> int:
        if kind is TO_LOOP:
            return int(GRANT.unpack_from(self._plane.maps.queues)[0])
        return self._plane.reports.statistics()[kind.verdict]

    def _run(self, program: int, kind: Kind, frame: bytes) -> int:
        ip_offset = ETH_LEN + OUTER_LEN * (kind is RECEIVED)
        values = ip_offset, kind.group * self._count, program, self._acked[kind.group], 0
        self._object.maps["feed"].update(bytes(4), FEED.pack(frame, *values))
        fd = self._object.program_fd("bench_feed")
        return libbpf.run_program(fd, bytes(FRAME_LEN), repeat=self._count).duration_ns


def fill(plane: Dataplane, count: int, seed: int) -> bytes:
    """Enters the sessions into the table, and returns the content of the map `order`."""
    plane.owners.activate(OTHER_HOST)
    plane.peers.set_template(OTHER_HOST, headers_to(OTHER_HOST))
    plane.peers.set_peer(OTHER_HOST, OTHER_ADDRESS, PeerCookies(*[bytes(8)] * 5))
    order = []
    for group, owner in ((OWN, OWN_HOST), (FOREIGN, OTHER_HOST), (NEW, None)):
        clients = [own_sockets.client_of(group * count + number) for number in range(count)]
        for address, port in clients if owner else ():
            plane.table4.put(pack_key4(address.packed, port, 0), owner or 0)
        random.Random(seed).shuffle(clients)
        order += [SESSION.pack(address.packed, htons(port)) for address, port in clients]
    return b"".join(order)


@contextmanager
def endless_loop(plane: Dataplane) -> Iterator[None]:
    """Gives queue 0 a socket that accepts any number of frames. A test run delivers none."""
    with ExitStack() as stack:
        subprocess.run(["ip", "link", "add", "loop", "up", "type", "veth"], check=True)
        stack.callback(subprocess.run, ["ip", "link", "delete", "loop"], check=True)
        umem = stack.enter_context(Umem(64))
        socket = stack.enter_context(XskSocket(umem, "loop", 0, mode="copy"))
        plane.maps.by_name["xsks"].update(bytes(4), struct.pack("I", socket.fileno()))
        GRANT.pack_into(plane.maps.queues, 0, 0, 1 << 60, FRAME_LEN)
        yield


def measure(
    plane: Dataplane, segment: bytes, syn: bytes, *, count: int, rounds: int, seed: int
) -> list[dict[str, Any]]:
    """Returns a row for each kind of packet. `own_sockets.opened` must hold `count` sockets."""
    to_this_host = HeaderTemplate.build(
        source=OTHER_ADDRESS, destination=plane.settings.address, source_mac=bytes(6),
        destination_mac=bytes(6), mtu=1500, cookie=bytes(8), tunnel_port=6080,
    )  # fmt: skip
    received = to_this_host.apply(segment)
    frames = dict.fromkeys(KINDS, segment) | {RECEIVED: received, NEW_SYN: syn, CHECKED_SYN: syn}
    times: dict[Kind, list[float]] = {kind: [] for kind in KINDS}
    with closing(Feeder(plane, count, seed)) as feeder, endless_loop(plane):
        for kind in KINDS:  # The first pass, in which the sessions are new, is not counted.
            feeder.time(kind, frames[kind])
        for kind in interleaved_order(KINDS, rounds):
            times[kind].append(feeder.time(kind, frames[kind]))
    return [
        {
            "what": kind.what,
            "entries": count,
            "unit": "ns per packet",
            **(alone(ns) if kind is FORWARDED else paired(ns, FORWARDED.what, times[FORWARDED])),
            "rounds": rounds,
        }
        for kind, ns in times.items()
    ]
