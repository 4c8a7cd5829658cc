# SPDX-License-Identifier: BSD-2-Clause
"""Compares the XDP program's per-packet cost on a busy host with that of the newest release.

The host has many open sockets. Each packet belongs to a different session, and the sessions come in
random order. The current program and the released one read the same session table, and are measured
alternately.
"""

from __future__ import annotations

import random
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from socket import htons
from typing import Any, Final

from bench import own_sockets, programs
from bench.lookup import headers_to
from bench.machine import alone, interleaved_order, paired
from pyxdp_gossip._native import pack_key4
from pyxdp_gossip.bpf import libbpf
from pyxdp_gossip.bpf.libbpf import BpfObject
from pyxdp_gossip.dataplane.dataplane import Dataplane
from pyxdp_gossip.forward.templates import HeaderTemplate
from pyxdp_gossip.forward.tunnel_receiver import PeerCookies
from tests.released import build

OWN_HOST, OTHER_HOST = 1, 2
OTHER_ADDRESS: Final = IPv4Address("192.0.2.2")
RELEASE: Final = build.NEWEST[:7]
OURS, NOTHING = "ours", "nothing"
PROGRAM: Final = "xg_redirect"
SHARED_MAPS: Final = ("config", "services", "sessions4", "owners", "templates", "peers")
FRAME_LEN, ETH_LEN, OUTER_LEN = 104, 14, 44
FEED: Final = struct.Struct(f"<{FRAME_LEN}s5I4x")  # struct feed
SESSION: Final = struct.Struct("<4sHxx")  # struct session
# The three groups of sessions in the map `order`: owned by this host, owned by another host, and
# not in the session table.
OWN, FOREIGN, NEW = range(3)


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of packet, with the verdict counter and the XDP action that are expected for it."""

    what: str
    group: int
    verdict: str
    action: str


OWN_SEGMENT: Final = Kind("segment of an own session", OWN, "passed_own", "pass")
RECEIVED: Final = Kind("received stray", OWN, "delivered_stray", "pass")
FORWARDED: Final = Kind("forwarded stray", FOREIGN, "stray_forwarded", "tx")
NEW_SYN: Final = Kind("SYN of a new session", NEW, "passed_syn", "pass")
CHECKED_SYN: Final = Kind("SYN of a new session, with hand_off", NEW, "passed_syn", "pass")
KINDS: Final = (OWN_SEGMENT, RECEIVED, FORWARDED, NEW_SYN, CHECKED_SYN)


class Scene:
    """The loaded programs, and `count` sessions of each group."""

    def __init__(self, plane: Dataplane, feeder: BpfObject, names: list[str], count: int) -> None:
        self._plane, self._feeder, self._count = plane, feeder, count
        self.names = names
        self._round = 0

    def time(self, name: str, kind: Kind, frame: bytes) -> float:
        """Sends one segment of each session to a program, and returns its ns per segment."""
        ip_offset = ETH_LEN + OUTER_LEN * (kind is RECEIVED)
        self._plane.maps.hand_off.switch(kind is CHECKED_SYN)
        self._round += name == OURS
        values = ip_offset, kind.group * self._count, self.names.index(name), self._round, 0
        self._feeder.maps["feed"].update(bytes(4), FEED.pack(frame, *values))
        before = self._plane.statistics()[kind.verdict]
        fd = self._feeder.program_fd("bench_feed")
        run = libbpf.run_program(fd, bytes(FRAME_LEN), repeat=self._count)
        counted = self._plane.statistics()[kind.verdict] - before
        if name != NOTHING and (run.action != kind.action or (name == OURS) != bool(counted)):
            raise RuntimeError(f"{kind.what}: {name} ended with {run.action}")
        if name == OURS and counted != self._count:
            raise RuntimeError(f"{kind.what}: {counted} of {self._count} runs ended as they should")
        return float(run.duration_ns)


def fill(plane: Dataplane, count: int, seed: int) -> bytes:
    """Enters the sessions into the table, and returns the content of the map `order`."""
    plane.owners.activate(OTHER_HOST)
    plane.set_template(OTHER_HOST, headers_to(OTHER_HOST))
    plane.set_peer(OTHER_HOST, OTHER_ADDRESS, PeerCookies(*[bytes(8)] * 5))
    order = []
    for group, owner in ((OWN, OWN_HOST), (FOREIGN, OTHER_HOST), (NEW, None)):
        clients = [own_sockets.client_of(group * count + number) for number in range(count)]
        for address, port in clients if owner else ():
            plane.table4.put(pack_key4(address.packed, port, 0), owner or 0)
        random.Random(seed).shuffle(clients)
        order += [SESSION.pack(address.packed, htons(port)) for address, port in clients]
    return b"".join(order)


@contextmanager
def scene_of(plane: Dataplane, count: int, seed: int) -> Iterator[Scene]:
    """Loads the programs. The released program is left out if the Git history lacks its commit."""
    with ExitStack() as stack:
        feeder = stack.enter_context(closing(programs.load("host_packets", {"order": 3 * count})))
        with memoryview(feeder.maps["order"].memory()) as order:
            order[: 3 * count * SESSION.size] = fill(plane, count, seed)
        fds = {OURS: plane.program_fd(PROGRAM), NOTHING: feeder.program_fd("bench_nothing")}
        if not build.missing(build.NEWEST):
            path = build.released(build.NEWEST) / "pyxdp_gossip" / "bpf" / "redirect"
            shared = {name: plane.maps.by_name[name] for name in SHARED_MAPS}
            released = BpfObject(str(path), shared=shared, multi_buffer=PROGRAM)
            fds[RELEASE] = stack.enter_context(closing(released)).program_fd(PROGRAM)
        for index, fd in enumerate(fds.values()):
            feeder.maps["measured"].update(index.to_bytes(4, "little"), fd.to_bytes(4, "little"))
        yield Scene(plane, feeder, list(fds), count)


def measure(
    plane: Dataplane, segment: bytes, syn: bytes, *, count: int, rounds: int, seed: int
) -> list[dict[str, Any]]:
    """Returns a row for each kind of packet. `own_sockets.opened` must hold `count` sockets."""
    to_this_host = HeaderTemplate.build(
        source=OTHER_ADDRESS, destination=plane.settings.address, source_mac=bytes(6),
        destination_mac=bytes(6), mtu=1500, cookie=bytes(8), tunnel_port=6080,
    )  # fmt: skip
    frames = (segment, to_this_host.apply(segment), segment, syn, syn)
    with scene_of(plane, count, seed) as scene:
        return [
            {"what": kind.what, "entries": count, **row_of(scene, kind, frame, rounds)}
            for kind, frame in zip(KINDS, frames, strict=True)
        ]


def row_of(scene: Scene, kind: Kind, frame: bytes, rounds: int) -> dict[str, Any]:
    """Measures one kind of packet. The first pass, in which sessions are new, is not counted."""
    raw: dict[str, list[float]] = {name: [] for name in scene.names}
    for name in interleaved_order(scene.names, rounds + 1):
        raw[name].append(scene.time(name, kind, frame))
    net = {
        name: [max(1.0, whole - less) for whole, less in zip(times, raw[NOTHING], strict=True)][1:]
        for name, times in raw.items()
    }
    figures = paired(net[OURS], RELEASE, net[RELEASE]) if RELEASE in net else alone(net[OURS])
    return {"unit": "ns per packet", **figures, "rounds": rounds}
