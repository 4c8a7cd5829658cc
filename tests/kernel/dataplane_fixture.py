# SPDX-License-Identifier: BSD-2-Clause
"""Sets up a data path for tests, without an agent, in its own namespace with a veth to a client."""

from __future__ import annotations

import itertools
import mmap
import os
import socket
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass, fields, replace
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Any, Final

import pytest

from pyxdp_gossip._native import session_hash
from pyxdp_gossip._native.structs import offset_of
from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.agent.dataplane.settings import DataplaneSettings
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.event_records import KernelView
from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.forward.tunnel_receiver import PeerCookies
from pyxdp_gossip.linux.bpf.libbpf import ProgramRun, run_program
from pyxdp_gossip.session import Service
from tests.golden.templates_of_routes import template
from tests.golden.world import (
    ACTIVE,
    CLIENTS,
    ENTRIES,
    FLOOD_GROUP,
    OWN_ADDRESS,
    OWN_HOST,
    OWN_MAC,
    QUIC_LAYOUTS,
    QUIC_SLOTS,
    SERVICES,
    SESSIONS,
    TUNNEL_PORT,
    VIPS,
    golden_world,
    session_key,
)
from tests.kernel.bpf_clock import FrozenClock
from tests.kernel.earlier_connections import sockets_for
from tests.kernel.namespaces import Namespace
from tests.model.data_path import Entry, Peer, World
from tests.model.parser import NotReadableError, parse
from tests.unit.hash_keys import seeded_hash_keys

_numbers = itertools.count(1)

# Maps each address family to the slot of its TCP service in the golden world.
TCP_SLOTS: Final = {4: 0, 6: 2}

Pair = tuple[Any, Any]

LINGER: Final = 1  # XG_META_LINGER
HOUR_NS: Final = 3600 * 10**9
DEVICE: Final = "xg0"
OUTSIDE: Final = "out0"
# The settings of `init`, with which the XDP program sends the strays and the loops stand by.
STANDING_BY: Final = {"plane": "xdp", "members": (OWN_ADDRESS,)}

# The MTU at both ends of the links inside the POP. It fits a full-size packet plus outer headers.
LINK_MTU: Final = 1600

# The client's kernel chooses among these ports. Its default range includes those of the golden
# sessions and of the tests' own connections, so a new connection could belong to a peer by chance.
EPHEMERAL_PORTS: Final = "22000 39999"

EVENT: Final = struct.Struct("<BBH2sHII16sQ")
EVENT_KINDS: Final = {
    1: "OPEN",
    2: "CLOSE",
    3: "CLOSE_LINGER",
    4: "CLAIM",
    5: "MISS",
    6: "MISDIRECTED",
    16: "RETRANSMIT",
    17: "RETRANSMIT_REMOTE",
    20: "LOST_CLIENT",
}
EVENTS_MAX: Final = 4096

# The verdicts for ARP, MLD and neighbour discovery, which the kernel sends at any time.
LINK_CHATTER: Final = ("passed_not_ip", "passed_unparsed", "passed_icmp", "passed_no_service")

Address = IPv4Address | IPv6Address


@dataclass(frozen=True, slots=True)
class Event:
    """One decoded record from an event ring."""

    kind: str
    family: int
    slot: int
    client: Address
    port: int
    host: int
    seq: int
    ack: int


def unpacked(records: bytes) -> list[Event]:
    """Decodes the records that were read from an event ring."""
    events = []
    for kind, family, slot, port, host, seq, ack, address, _ in EVENT.iter_unpack(records):
        client = IPv4Address(address[:4]) if family == 4 else IPv6Address(address)
        name = EVENT_KINDS.get(kind, str(kind))
        events.append(Event(name, family, slot, client, int.from_bytes(port), host, seq, ack))
    return events


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result for one frame: the verdict counter (`ending`), XDP action and output frame."""

    ending: str
    action: str
    frame: bytes


def cookies(peer: Peer) -> PeerCookies:
    """Returns the tunnel cookies of a peer in the golden world."""
    return PeerCookies(
        unicast=peer.unicast[0], unicast_old=peer.unicast[1],
        flood=peer.flood[0], flood_old=peer.flood[1], reply=peer.reply,
    )  # fmt: skip


class HostUnderTest:
    """One data path, with methods to run frames and inspect it. `host_under_test` creates it."""

    def __init__(
        self,
        namespace: Any,
        plane: Dataplane,
        world: World | None = None,
        clock: FrozenClock | None = None,
    ) -> None:
        self._clock = clock
        self.namespace = namespace
        self.plane = plane
        self.world = world or golden_world()
        # By default, the program's caches are cleared between frames. Each flag keeps one cache:
        # first fragments, accepted SYNs, flooded misses, the QUIC ids of this host's sessions, or
        # forwarded segments.
        self.remembers_fragments = False
        self.remembers_syns = False
        self.remembers_misses = False
        self.remembers_ids = False
        self.remembers_segments = False

    @property
    def clock(self) -> FrozenClock:
        """The programs' clock, if the data path was loaded with `is_frozen`."""
        assert self._clock, "this data path reads the kernel's clock"
        return self._clock

    def run(self, frame: bytes) -> Verdict:
        """Runs one frame through the XDP program, and asserts that one verdict is counted."""
        return self.run_all([frame])[0]

    def run_all(self, frames: list[bytes]) -> list[Verdict]:
        """Runs the frames through the XDP program, in order."""
        verdicts: list[Verdict] = self.namespace.run(lambda: [self._run(frame) for frame in frames])
        return verdicts

    def run_golden(self, row: Any) -> Verdict:
        """Runs a golden packet while the kernel has the sockets that its row assumes."""
        with sockets_for(self.namespace, row.ending):
            return self.run(row.frame)

    def _run(self, frame: bytes) -> Verdict:
        if not self.remembers_fragments:
            self.forget_fragments()
        if not self.remembers_segments:
            self.forget_segments()
        before = self.plane.reports.totals()
        result = self._run_program(frame)
        after = self.plane.reports.totals()
        verdicts = [name for name in VERDICTS for _ in range(after[name] - before[name])]
        if self.plane.mode and len(verdicts) > 1:  # An attached program also counts real frames.
            verdicts = [name for name in verdicts if VERDICTS[name] == result.action]
            verdicts = [name for name in verdicts if name not in LINK_CHATTER] or verdicts[:1]
        assert len(verdicts) == 1, f"{verdicts} were counted for {frame.hex()}"
        assert result.action == VERDICTS[verdicts[0]], f"{verdicts[0]}: {result.action}"
        if result.action == "pass" and not self.remembers_syns:
            self._forget_accepted_syn(result.frame)
        if not self.remembers_misses:
            self.forget_misses()
        if not self.remembers_ids:
            self._empty("answered_ids")
        return Verdict(verdicts[0], result.action, result.frame)

    def _run_program(self, frame: bytes) -> ProgramRun:
        """Runs the XDP program as if the interface had received the frame."""
        fd = self.plane.maps.program_fd("xg_redirect")
        return run_program(fd, frame, ifindex=self.plane.uplinks[0].link.index)

    def forget_fragments(self) -> None:
        """Clears the program's cache of first fragments."""
        self._empty("fragments")

    def forget_misses(self) -> None:
        """Clears the program's cache of the clients whose packets it has flooded."""
        self._empty("lost_clients")

    def forget_segments(self) -> None:
        """Clears the cache of forwarded segments, so that a repeated frame is no retransmission."""
        self._segments[:] = bytes(len(self._segments))

    @cached_property
    def _segments(self) -> mmap.mmap:
        """The cache stays mapped, because its page faults would cost more than a frame's run."""
        return self.plane.maps.by_name["retransmits"].memory()

    def _empty(self, name: str) -> None:
        cache = self.plane.maps.by_name[name]
        for key in list(cache.each_key()):
            cache.delete(key)

    def _forget_accepted_syn(self, passed: bytes) -> None:
        """Removes the frame's connection from the program's cache of accepted SYNs."""
        try:
            packet = parse(passed)
        except NotReadableError:
            return
        where = packet.destination, packet.destination_port, packet.protocol
        slot = self.world.services.get(where)
        if packet.protocol != socket.IPPROTO_TCP or slot is None:
            return
        maps = self.plane.maps.by_name
        source = packet.source[12:] if packet.family == 4 else packet.source
        key = session_key(ip_address(source), packet.source_port, slot)
        header = maps[f"sessions{packet.family}"].lookup(bytes(4))
        assert header
        index = session_hash(header[16:32], key) % maps["flow_slots"].max_entries
        words = maps["flow_slots"].lookup(index.to_bytes(4, "little"))
        assert words
        maps["flow_slots"].update(index.to_bytes(4, "little"), bytes(8) + words[8:])

    def knows(self, frame: bytes) -> bool:
        """Returns whether the kernel has a socket for the frame's session."""
        return self.view(frame) >= KernelView.TRANSIENT

    def view(self, frame: bytes) -> KernelView:
        """Returns the reply that a peer's socket query for the frame's session would get."""
        result: KernelView = self.namespace.run(self.plane.queries.kernel_view, frame)
        return result

    def run_unchecked(self, frames: list[bytes]) -> None:
        """Runs the frames in order, without checking their verdicts."""
        self.namespace.run(lambda: [self._run_program(frame) for frame in frames])

    def packet_events(self) -> list[Event]:
        """Returns the events that the XDP program has reported since the last call."""
        return unpacked(bytes(self.plane.packet_events.read(EVENTS_MAX)))

    def socket_events(self) -> list[Event]:
        """Returns the events that the sockops program has reported since the last call."""
        return unpacked(bytes(self.plane.socket_events.read(EVENTS_MAX)))

    def set_agent(self, alive: bool) -> None:
        """Sets the agent's heartbeat so that it is always fresh (`alive`) or always stale."""
        now_ns = self._clock.now_ns if self._clock else time.monotonic_ns()
        self.plane.maps.heartbeat(now_ns + HOUR_NS if alive else 0)

    def set_backlog(self, *, quarters: int) -> None:
        """Sets how full the backlog of floods of queue 0 is, as its loop would."""
        self.plane.maps.queues[offset_of("xg_queue", "backlog")] = quarters

    def forget_probes(self) -> None:
        """Resets the state to that of a host that no other agent has probed."""
        self.plane.maps.by_name["probed"].update(bytes(4), bytes(8))

    def put(self, client: Address, port: int, slot: int, entry: Entry) -> None:
        """Inserts an entry into the session table."""
        table = self.plane.table4 if client.version == 4 else self.plane.table6
        flags = LINGER if entry.lingering else 0
        table.put(session_key(client, port, slot), entry.owner, flags=flags)

    def remove(self, client: Address, port: int, slot: int) -> None:
        """Removes an entry from the session table."""
        table = self.plane.table4 if client.version == 4 else self.plane.table6
        table.remove(session_key(client, port, slot))

    def unset_flood(self) -> None:
        """Withdraws the flood template, as if none had been published yet."""
        self.namespace.run(self.plane.peers.set_flood_template, None)

    def set_flood(self) -> None:
        """Publishes the flood template."""
        assert self.world.flood is not None
        self.namespace.run(
            self.plane.peers.set_flood_template, template(self.world.flood, self.world)
        )


def _fill(host: HostUnderTest) -> None:
    """Loads the owners, routes, peers and sessions of the golden world."""
    plane, world = host.plane, host.world
    for number in (OWN_HOST, *ACTIVE):
        plane.owners.activate(number)
    for number, route in world.routes.items():
        plane.peers.set_template(number, template(route, world))
    for address, peer in world.peers.items():
        plane.peers.set_peer(peer.host, address, cookies(peer))
    for (family, _, _), slot in SERVICES.items():
        for state, entry in ENTRIES.items():
            host.put(CLIENTS[family], state.client_port, slot, entry)
    for slot in SESSIONS:  # Marks these services as having replied to a handshake long ago.
        plane.maps.by_name["udp_services"].update(slot.to_bytes(4, "little"), b"\x08" + bytes(11))
    host.set_agent(True)


def settings(suffix: str) -> DataplaneSettings:
    """Returns the settings of the golden world, with the rate limits turned off."""
    services = {
        Service(
            VIPS[family],
            port,
            protocol,  # type: ignore
            quic=slot in QUIC_SLOTS,
            sessions=SESSIONS.get(slot),
        ): slot
        for (family, protocol, port), slot in SERVICES.items()
    }
    pins = f"/sys/fs/bpf/pyxdp-gossip/test-{os.getpid()}-{suffix}"
    config = Config.lan(
        host_id=OWN_HOST,
        interface=DEVICE,
        services=services,
        group=f"{FLOOD_GROUP - 1}:7946",
        insecure=True,
        tables={
            "dataplane": {
                "plane": "xdp",
                "tunnel_port": TUNNEL_PORT,
                "pins": pins,
                "silence_s": 3600,
            },
            "table": {"sessions_v4": 1000, "sessions_v6": 1000, "clients_udp": 4096},
            "quic": [{}],  # This placeholder is replaced with the golden layouts below.
        },
    )
    return changed(
        DataplaneSettings(config, OWN_ADDRESS, services),
        quic=QUIC_LAYOUTS,
        flood_rate_pps=0,
        flood_new_rate_pps=0,
        too_big_rate_pps=0,
    )


def changed(settings: DataplaneSettings, **changes: Any) -> DataplaneSettings:
    """Returns a copy of the settings with some values replaced.

    Each keyword names a field of the settings, of the configuration, or of one of its tables.
    """

    def taken(part: Any) -> dict[str, Any]:
        names = {field.name for field in fields(part)} & set(changes)
        return {name: changes.pop(name) for name in names}

    own, config = taken(settings), settings.config
    top = taken(config)
    for name in ("dataplane", "table", "gossip", "host"):
        part = getattr(config, name)
        top[name] = replace(part, **taken(part))
    assert not changes, f"no such settings: {changes}"
    return replace(settings, config=replace(config, **top), **own)


@contextmanager
def own_namespaces() -> Iterator[Callable[[str], Namespace]]:
    """Yields a factory for namespaces named `xgt<pid>-<number><suffix>`, and then removes them."""
    made: list[Namespace] = []

    def make(suffix: str = "") -> Namespace:
        made.append(Namespace(f"xgt{os.getpid()}-{next(_numbers)}{suffix}"))
        return made[-1]

    try:
        yield make
    finally:
        for namespace in made:
            namespace.remove()


def make_pair(netns: Callable[[str], Any], veth: Callable[..., None]) -> tuple[Any, Any]:
    """Creates a host's namespace, with device xg0 and the VIPs, and a client's namespace.

    The two share one link, over which the client reaches the VIPs directly.
    """
    inside, outside = netns("h"), netns("c")
    outside.run(Path("/proc/sys/net/ipv4/ip_local_port_range").write_text, EPHEMERAL_PORTS)
    veth(inside, DEVICE, outside, OUTSIDE)
    inside.ip(f"link set {DEVICE} address {OWN_MAC.hex(':')}")
    for namespace, device in ((inside, DEVICE), (outside, OUTSIDE)):
        namespace.ip(f"link set {device} mtu {LINK_MTU}")
        namespace.exec(f"ethtool -K {device} tx off rx off tso off gso off gro off")
    inside.ip(f"addr add {OWN_ADDRESS}/24 dev {DEVICE}")
    for family, prefix in ((4, 24), (6, 64)):
        inside.ip(f"addr add {VIPS[family]}/{32 if family == 4 else 128} dev {DEVICE}")
        outside.ip(f"addr add {CLIENTS[family]}/{prefix} dev {OUTSIDE}")
        inside.ip(f"-{family} route add {CLIENTS[family]} dev {DEVICE}")
        outside.ip(f"-{family} route add {VIPS[family]} dev {OUTSIDE}")
    return inside, outside


@contextmanager
def host_under_test(
    namespace: Any, world: World | None = None, *, is_frozen: bool = False, **changes: Any
) -> Iterator[HostUnderTest]:
    """Yields a data path that is loaded and filled with the golden world, but not attached.

    Args:
        world: a variant of the golden world with another tunnel format.
        is_frozen: whether the programs read the host's `clock` instead of the kernel's. This does
            not extend to programs that are loaded later, as when a table grows.
        changes: the settings to replace, as for `changed`.
    """
    world = world or golden_world()
    changes = {
        "address": world.address,
        "flood_group": world.flood_group,
        "encapsulation": world.flavour.name,
        "vni": world.flavour.vni,
        "udp_checksum": world.flavour.checksum,
        **changes,
    }
    with closing(FrozenClock()) if is_frozen else nullcontext() as clock:
        with seeded_hash_keys("host"), clock.installed() if clock else nullcontext():
            plane = namespace.run(Dataplane, changed(settings(namespace.name), **changes))
        host = HostUnderTest(namespace, plane, world, clock)
        try:
            namespace.run(_fill, host)
            yield host
        finally:
            namespace.run(plane.detach)
            plane.close()
            remove_folder(plane.settings.pins)


@pytest.fixture(scope="module")
def frozen_host(pair: Pair) -> Iterator[HostUnderTest]:
    """Replaces the fixture `host` in a module whose tests depend on the time."""
    with host_under_test(pair[0], is_frozen=True) as made:
        made.set_flood()
        yield made


@contextmanager
def opened(before: HostUnderTest, **changes: Any) -> Iterator[HostUnderTest]:
    """Yields a new data path on the pins of `before`. Nothing is written to its tables yet.

    Args:
        changes: the settings to replace, as for `changed`.
    """
    plane = before.namespace.run(Dataplane, changed(before.plane.settings, **changes))
    try:
        yield HostUnderTest(before.namespace, plane)
    finally:
        before.namespace.run(plane.detach)
        plane.close()


@contextmanager
def successor(before: HostUnderTest, **changes: Any) -> Iterator[HostUnderTest]:
    """Closes `before` without detaching it, and yields a new data path on the same pins."""
    before.namespace.run(before.plane.abandon)
    before.plane.close()
    with opened(before, **changes) as after:
        yield after


def remove_folder(folder: Path) -> None:
    """Removes an empty pin folder if it exists."""
    if folder.exists():
        folder.rmdir()
