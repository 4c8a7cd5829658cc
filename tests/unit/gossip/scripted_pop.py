# SPDX-License-Identifier: BSD-2-Clause
"""Runs the simulator's agents in a POP whose network and kernels are scripted by the test."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from ipaddress import ip_address

from pyxdp_gossip._native import RESET
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind, EventRecord, KernelView, unpack_records
from pyxdp_gossip.gossip import GossipCore
from pyxdp_gossip.gossip.events import (
    MemberChanged,
    MemberState,
    OutgoingEvent,
    PathProbes,
    PathProbesWanted,
    ProbeAnswered,
    ProbeWanted,
    SessionsLost,
    SocketEvents,
    SocketQueryAnswered,
    SocketQueryWanted,
    Synced,
)
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.session import Service
from tools.sim.agents import VirtualAgents
from tools.sim.core import SimulatedCore
from tools.sim.host import (
    MS,
    WALL_OFFSET_NS,
    Host,
    Size,
    address_of,
    client_address,
    client_of,
    host_at,
    name_of,
)
from tools.sim.network import DELAY_NS

KEYS = (Key(1, bytes(range(32))),)
HTTPS = Service(ip_address("198.51.100.1"), 443, "tcp")
HTTP = Service(ip_address("198.51.100.1"), 80, "tcp")
VXLAN = 3  # Its `tunnel_format`.
LARGE = Size(buckets=1 << 12, digest_buckets=1 << 10, datagrams=1 << 16)  # Fits 16,000 sessions.


def event(kind: int, client: int, *, slot: int = 0, host: int = 0) -> EventRecord:
    """Returns an event record for client number `client` in the documentation address range."""
    return EventRecord(kind, 4, slot, 50_000, host, 1, 2, client_address(client), 0)


class ScriptedHost(Host):
    """A simulated host that records the events emitted by its core.

    Attributes:
        kernel: maps each client to the result of a socket lookup. If it is None, the host does not
            reply to socket queries, and the test must supply the replies.
        up: whether the host replies to probes.
    """

    core: SimulatedCore
    envelope: Envelope  # The envelope that the core uses.

    def __init__(self, host: int, address: str, services: dict[int, Service], size: Size) -> None:
        super().__init__(host, address, services, size)
        self.kernel: dict[int, KernelView] | None = None
        self.events: list[OutgoingEvent] = []

    @property
    def runs(self) -> bool:
        """Whether the host's agent is running, regardless of whether its XDP program replies."""
        return not self.frozen

    @runs.setter
    def runs(self, runs: bool) -> None:
        self.frozen = not runs

    def owner(self, client: int, slot: int = 0) -> int | None:
        entry = self.table.get(event(EventKind.OPEN, client, slot=slot).key)
        return None if entry is None else entry.owner

    def answers(self, client: int) -> bool:
        """Returns whether XDP would let the stack reset this client, whose session is lost."""
        return bool(self.table.fate_of(event(EventKind.OPEN, client).key) & RESET)

    def active(self) -> set[int]:
        return {host for host in range(100) if self.owners.is_active(host)}

    def states(self, host: int) -> list[MemberState]:
        changes = (row for row in self.events if isinstance(row, MemberChanged))
        return [row.state for row in changes if row.host == host]

    def losses(self, host: int) -> list[SessionsLost]:
        return [row for row in self.events if isinstance(row, SessionsLost) and row.host == host]

    def synced(self) -> list[bool]:
        return [row.partial for row in self.events if isinstance(row, Synced)]

    def view_of(self, row: EventRecord) -> KernelView:
        """Returns the result of the host's socket lookup for a client's session."""
        return (self.kernel or {}).get(client_of(row), KernelView.ABSENT)


class ScriptedPop(VirtualAgents):
    """A set of hosts by address, on a network whose losses and delays the test controls.

    Virtual time passes only during `run`.
    """

    def __init__(self, timing: Timing | None = None) -> None:
        # The short flush interval keeps the tests short.
        super().__init__(timing or Timing().with_flush_interval(1))
        self.hosts: dict[str, ScriptedHost] = {}
        self.loses: Callable[[str, str, bytes], bool] = lambda source, target, data: False
        self.delay: Callable[[str, str, bytes], int] = lambda source, target, data: 0
        self.probe_lost: Callable[[str, str], bool] = lambda source, target: False
        self.tunnel_mtu: Callable[[str, str], int] = lambda source, target: 1600
        self.recorded: list[bytes] = []

    def start(
        self,
        host: int,
        *,
        name: str | None = None,
        services: dict[int, Service] | None = None,
        wall: int = WALL_OFFSET_NS,
        keys: tuple[Key, ...] = KEYS,
        adopted: ScriptedHost | None = None,
        timing: Timing | None = None,
        tunnel_format: int = 0,
        was_serving: bool = False,
        size: Size = LARGE,
    ) -> ScriptedHost:
        """Starts a new incarnation of an agent, with empty tables or the tables of `adopted`."""
        name = name or name_of(host)
        if name in self.hosts:
            self.hosts[name].runs = False
        made = self.hosts[name] = ScriptedHost(host, name, services or {0: HTTPS, 1: HTTP}, size)
        if adopted:
            made.owners, made.memory = adopted.owners, adopted.memory
        made.wall_skew = wall - WALL_OFFSET_NS
        made.tunnel_format, made.was_serving = tunnel_format, was_serving
        self.starts += 1
        made.envelope = Envelope(host, WALL_OFFSET_NS + self.starts, self.starts << 32, keys=keys)
        made.start(made.envelope, timing or self.timing, self.violated, self.now)
        made.owners.activate(host)
        return made

    def start_all(self, *ids: int) -> list[ScriptedHost]:
        hosts = [self.start(host) for host in ids]
        self.run(1500)
        return hosts

    def run(self, ms: float) -> None:
        """Advances time by `ms`. It wakes all agents first, in case the test changed state."""
        for host in self.hosts.values():
            self.wake(host, self.now)
        self.run_until(self.now + int(ms * MS))

    def violated(self, what: str) -> None:
        raise AssertionError(what)

    def send(self, source: Host, destination: tuple[str, int] | None, data: bytes) -> None:
        self.recorded.append(data)
        assert len(data) <= 1400
        target = None if destination is None else destination[0]
        for name, host in self.hosts.items():
            reached = name == target or (target is None and host is not source)
            if reached and not self.loses(source.address, name, data):
                due = self.now + DELAY_NS[0] + self.delay(source.address, name, data) * MS
                self.at(due, lambda host=host: self._deliver(host, data, source, target is None))

    def _deliver(self, host: Host, data: bytes, source: Host, is_multicast: bool) -> None:
        host.inbox.append((data, host_at(source.address), is_multicast))
        self.wake(host, self.now)

    def forge(
        self,
        source: ScriptedHost,
        kind: DatagramType,
        payload: bytes,
        target: ScriptedHost | None = None,
    ) -> None:
        """Sends an authentic datagram from `source`, bypassing its core.

        The datagram goes to `target`, or to all hosts if there is no target.
        """
        data = source.envelope.seal(kind, payload)
        self.send(source, None if target is None else (target.address, 7946), data)

    def on_event(self, host: Host, core: GossipCore, event: OutgoingEvent) -> None:
        assert isinstance(host, ScriptedHost)
        host.events.append(event)
        if isinstance(event, ProbeWanted):
            self._probe(host, event)
        elif isinstance(event, PathProbesWanted):
            for other, tries_sizes in event.hosts:
                self._probe_path(host, str(address_of(other)), tries_sizes)
        elif isinstance(event, SocketQueryWanted):
            self._reply_to_query(host, event)

    def _probe(self, host: ScriptedHost, wanted: ProbeWanted) -> None:
        target = self.hosts.get(str(wanted.address))
        if target is not None and target.up and not self._is_lost(host, target):
            host.core.handle_event(ProbeAnswered(wanted.host, wanted.nonce), self.now)

    def _is_lost(self, source: ScriptedHost, target: ScriptedHost) -> bool:
        """Returns whether a probe or a query gets no reply."""
        ends = source.address, target.address
        return self.probe_lost(*ends) or not self.tunnel_mtu(*ends)

    def _probe_path(self, host: ScriptedHost, address: str, tries_sizes: bool) -> None:
        target = self.hosts.get(address)
        if target is None or not target.runs:
            return
        carried = self.tunnel_mtu(host.address, address)
        sizes = (100, 1400, 1500, 1600) if tries_sizes else (1600,)
        number = host_at(host.address)
        for size in sizes:
            if size <= carried:
                row = EventRecord(EventKind.PATH, 4, 0, 0, number, size, 1600, bytes(16), self.now)
                target.core.handle_event(PathProbes(row.pack()), self.now)
        self.wake(target, self.now + DELAY_NS[0])

    def _reply_to_query(self, host: ScriptedHost, wanted: SocketQueryWanted) -> None:
        """Simulates the reply of a peer's XDP program to a socket query.

        The flood that precedes the query is also simulated, so a running agent claims the session
        if it has an open socket for it.
        """
        target = self.hosts.get(str(wanted.address))
        if target is None or not target.up or self._is_lost(host, target) or target.kernel is None:
            return
        (row,) = unpack_records(wanted.record, 1)
        view = target.view_of(row)
        if view is KernelView.FULL and target.runs:
            self.happens(target, row._replace(kind=EventKind.CLAIM))
        host.core.handle_event(SocketQueryAnswered(wanted.nonce, view), self.now)

    def happens(self, host: ScriptedHost, *records: EventRecord) -> None:
        data = b"".join(record.pack() for record in records)
        host.core.handle_event(SocketEvents(data), self.now)

    def views(self, client: int) -> Iterator[int | None]:
        return (host.owner(client) for host in self.hosts.values() if host.runs)
