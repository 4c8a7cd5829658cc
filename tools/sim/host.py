# SPDX-License-Identifier: BSD-2-Clause
"""Models one host: its agent's gossip core, its tables, and its kernel's sockets."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field
from functools import cache
from ipaddress import IPv4Address, ip_address
from typing import NamedTuple, cast

from pyxdp_gossip._native import LINGER, OwnershipLog, OwnerStates, SessionTable
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind, EventRecord, session_key
from pyxdp_gossip.gossip import LocalHost
from pyxdp_gossip.gossip.events import IncomingEvent
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.messages import MemberEntry
from pyxdp_gossip.session import Service
from tools.sim.core import SimulatedCore
from tools.sim.costs import Cpu, MeteredLog
from tools.sim.merge_invariants import CheckedLog

MS = 1_000_000
WALL_OFFSET_NS = 1_700_000_000 * 1_000_000_000
SERVICES = {0: Service(IPv4Address("198.51.100.1"), 443, "tcp")}
PORT = 40_000
GROUP = IPv4Address("239.192.7.1")
# The distance between the initial sequence numbers of a client's consecutive sessions. It is large,
# so that two sessions are never mistaken for one connection.
ISN_STEP = 0x9E3779B1


class Size(NamedTuple):
    """The capacities of a host's tables and gossip socket.

    Attributes:
        buckets: the number of session table buckets, each for four sessions.
        digest_buckets: the number of buckets per digest.
        datagrams: the number of datagrams that the socket can buffer.
    """

    buckets: int
    digest_buckets: int
    datagrams: int


# The default capacities. The table holds more sessions than the simulated clients open.
SMALL = Size(1 << 8, 64, 4096)


def client_address(client: int) -> bytes:
    """Returns a client's IPv4 address, in or just above 203.0.113.0/24, padded to 16 bytes."""
    return (0xCB007100 + client).to_bytes(4, "big") + bytes(12)


@cache
def key_of(client: int) -> bytes:
    """Returns the table key of a client's session."""
    return session_key(4, 0, PORT, client_address(client))


def initial_seq(session: int) -> int:
    """Returns the initial sequence number of a client's n-th session."""
    return session * ISN_STEP & 0xFFFFFFFF


def record(
    kind: int, client: int, *, host: int = 0, session: int = 0, replies: int = 0
) -> EventRecord:
    """Returns a `struct xg_event` about a client's session.

    Args:
        host: the sender, if the event reports a misdirected stray.
        session: the session's number among the sessions of this client.
        replies: the number of replies that the client has received and acknowledges.
    """
    number, address = initial_seq(session), client_address(client)
    return EventRecord(kind, 4, 0, PORT, host, number, replies, address, 0)


def client_of(event: EventRecord) -> int:
    """Returns the client that an event is about."""
    return int.from_bytes(event.address[:4], "big") - 0xCB007100


def address_of(host: int) -> IPv4Address:
    """Returns a host's underlay address."""
    return IPv4Address(0x0A080000 + host)


@cache
def name_of(host: int) -> str:
    """Returns a host's underlay address as a string."""
    return str(address_of(host))


@cache
def host_at(name: str) -> int:
    """Returns the id of the host with this underlay address."""
    return int(IPv4Address(name)) - int(address_of(0))


def adopt(table: SessionTable, owners: OwnerStates, own: int, now: int) -> list[MemberEntry]:
    """Adopts the tables of the previous agent, as the data path does when an agent starts.

    Returns:
        The other hosts that were active.
    """
    table.renew(now // MS)
    active = [host for host in range(1, 2000) if owners.is_active(host)]
    for host in active:
        owners.drop_previous(host)
    owners.void(own)
    return [MemberEntry(host, 6080, 0, address_of(host)) for host in active if host != own]


@dataclass
class Host:
    """One simulated host.

    `core` is None while no agent process exists. `frozen` is set while the agent is stopped, as by
    SIGSTOP. `up` is False after the host has crashed.
    """

    id: int
    address: str = ""  # The underlay address. By default it is derived from the id.
    services: Mapping[int, Service] = field(default_factory=lambda: SERVICES)
    size: Size = SMALL
    tunnel_format: int = 0
    was_serving: bool = False  # Whether the programs were attached before the agent started.
    owners: OwnerStates = field(default_factory=OwnerStates)
    core: SimulatedCore | None = None
    log: OwnershipLog | None = None
    frozen: bool = False
    up: bool = True
    draining: bool = False
    has_listener: bool = True
    is_offered: bool = False  # The agent offers to take other hosts' new connections.
    offering: set[int] = field(default_factory=set)  # The peers whose offer the agent has.
    alive: set[int] = field(default_factory=set)  # The peers that are ALIVE for the agent.
    gone: bool = False  # The host has left, or has crashed and will not return.
    announced: bool = True  # The router sends packets to this host.
    peers: set[int] = field(default_factory=set)  # The agent's destinations without multicast.
    copies_to: frozenset[int] = frozenset()  # The peers that have requested unicast copies.
    unreachable: set[int] = field(default_factory=set)  # The peers that this host cannot reach.
    detour: int | None = None  # The third host that gets the floods, and those peers' strays.
    sockets: set[int] = field(default_factory=set)  # The clients with an established socket here.
    half_open: set[int] = field(default_factory=set)  # The clients in mid-handshake here.
    runs_since: int = 0  # When the agent was last started or resumed.
    heartbeat_at: int = 0  # When the agent last published its heartbeat to the XDP program.
    probed_at: int = 0  # When another host's agent last probed this host.
    ring: deque[EventRecord] = field(default_factory=deque)  # The unread kernel events.
    misses: deque[EventRecord] = field(default_factory=deque)
    retransmits: deque[EventRecord] = field(default_factory=deque)
    delegated: deque[EventRecord] = field(default_factory=deque)  # The clients of detours.
    # The unread datagrams, each with its sender and whether it was sent to the group.
    inbox: list[tuple[bytes, int, bool]] = field(default_factory=list)
    # The unread probes and replies from other hosts.
    replies: deque[IncomingEvent] = field(default_factory=deque)
    next_iteration_at: int | None = None
    timer_at: int = 0
    # The end of the coalescing delay, which separates two iterations (agent/runtime/event_loop.py).
    coalesce_until: int = 0
    busy_until: int = 0  # When the agent finishes the work of its last iteration.
    # Maps each client of a lost or unknown session to the time of its first miss.
    first_miss_at: dict[int, int] = field(default_factory=dict)
    complete_as_of: int = -1  # The time in the agent's latest TablesComplete event.
    has_urgent_wakeup: bool = False
    iterations: int = 0
    wall_skew: int = 0
    # The summed counters of this host's earlier incarnations.
    past_counters: Counter[str] = field(default_factory=Counter)
    cpu: Cpu = field(default_factory=Cpu)
    group: IPv4Address = GROUP  # The agent's multicast group, if the POP uses multicast.

    def __post_init__(self) -> None:
        self.address = self.address or name_of(self.id)
        self._clear_table()

    def _clear_table(self) -> None:
        self.memory = bytearray(SessionTable.required_bytes(4, self.size.buckets))
        hash_key = self.id.to_bytes(16)  # With a random key, a seed could not be replayed.
        self.table = SessionTable(
            4, self.size.buckets, self.owners, memory=self.memory, hash_key=hash_key
        )

    @property
    def runs(self) -> bool:
        """Whether the host's agent is running."""
        return self.up and self.core is not None and not self.frozen

    @property
    def wants_connections(self) -> bool:
        """Whether the host serves new connections, and does not try to hand them off."""
        return self.has_listener and not self.draining

    @property
    def takers(self) -> set[int]:
        """The peers to which the XDP program hands new connections."""
        return (self.offering & self.alive) - self.unreachable

    def has_socket(self, client: int) -> bool:
        """Returns whether the kernel has a socket for the client, regardless of the agent."""
        return client in self.sockets or client in self.half_open

    def accepts(self, source: int) -> bool:
        """Returns whether the XDP program accepts tunnel packets from `source`.

        The model accepts packets only from active hosts. The real program may also accept packets
        from other hosts.
        """
        return self.owners.is_active(source)

    def reset_policy(self, client: int) -> int:
        """Returns the reset policy for the client of a lost session, or 0 if it is not lost."""
        return self.table.fate_of(key_of(client))

    def entry(self, client: int) -> tuple[int, bool] | None:
        """Returns the session's owner in the table and whether the entry lingers, or None."""
        found = self.table.get(key_of(client))
        return None if found is None else (found.owner, bool(found.flags & LINGER))

    def start(
        self,
        envelope: Envelope,
        timing: Timing,
        violated: Callable[[str], None],
        now: int,
        *,
        has_group: bool = True,
    ) -> None:
        """Starts an agent, which adopts the tables and claims every socket in the kernel."""
        self.table = SessionTable(4, self.size.buckets, self.owners, memory=self.memory, adopt=True)
        members = adopt(self.table, self.owners, self.id, now)
        table6 = SessionTable(6, 2, self.owners)
        self.log = OwnershipLog(
            self.table, table6, self.id, digest_buckets=self.size.digest_buckets
        )
        metered = cast(OwnershipLog, MeteredLog(self.log, self.table, self.cpu))
        self.core = SimulatedCore(
            LocalHost(
                self.id,
                ip_address(self.address),
                6080,
                dict(self.services),
                self.tunnel_format,
                self.was_serving,
            ),
            envelope,
            log=cast(OwnershipLog, CheckedLog(metered, self.table, self.id, violated)),
            owners=self.owners,
            tables={4: self.table, 6: table6},
            timing=timing,
            wall_offset=WALL_OFFSET_NS + self.wall_skew,
            now=now,
            adopted=members,
            has_group=has_group,
        )
        self.core.meter(self.cpu)
        self.frozen = self.is_offered = False
        self.offering, self.alive = set(), set()
        self.unreachable.clear()
        self.detour = None
        self.copies_to = frozenset()
        self.runs_since = self.timer_at = now
        self.inbox.clear()
        self.replies.clear()
        self.misses.clear()
        self.retransmits.clear()
        self.delegated.clear()
        self.ring = deque(record(EventKind.OPEN, client) for client in sorted(self.sockets))

    def kill_agent(self) -> None:
        """Kills the agent as `kill -9` does. The sockets, the table and the XDP program remain."""
        if self.core is not None:
            self.past_counters.update(asdict(self.core.counters))
        self.core = None
        self.ring.clear()
        self.inbox.clear()

    def crash(self) -> None:
        """Powers the host off, which loses its agent, sockets and tables."""
        self.kill_agent()
        self.up = False
        self.sockets.clear()
        self.half_open.clear()
        self.first_miss_at.clear()
        self.owners = OwnerStates()
        self._clear_table()
