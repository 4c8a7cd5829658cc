# SPDX-License-Identifier: BSD-2-Clause
"""Holds the hosts and clients of a simulated POP, and checks the invariants."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import asdict
from functools import partial
from random import Random

from pyxdp_gossip._native import HOLD
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.config.timing import Timing
from pyxdp_gossip.event_records import EventKind, EventRecord, KernelView, unpack_records
from pyxdp_gossip.gossip.events import (
    DetourChanged,
    FallbackChanged,
    Leave,
    MemberChanged,
    MemberState,
    Misdirected,
    OutgoingEvent,
    OwnerFound,
    PathProbes,
    PathProbesWanted,
    ProbeAnswered,
    ProbeWanted,
    ReachabilityChanged,
    ResetWanted,
    RetransmitWanted,
    SeedsChanged,
    SessionsLost,
    SocketQueryAnswered,
    SocketQueryWanted,
    Synced,
    TablesComplete,
)
from pyxdp_gossip.gossip.replication.offers import INTERVAL_MAX_NS
from pyxdp_gossip.gossip.wire.header import is_urgent
from tools.sim.agents import GOSSIP_PORT, ITERATION_NS, VirtualAgents
from tools.sim.core import SimulatedCore
from tools.sim.costs import COPY_COST_NS
from tools.sim.datapath import Datapath, PacketOutcome
from tools.sim.hand_off import SimulatedHandOff
from tools.sim.host import (
    WALL_OFFSET_NS,
    Host,
    address_of,
    client_of,
    host_at,
    initial_seq,
    name_of,
    record,
)
from tools.sim.network import MS, SimulatedNetwork
from tools.sim.reset_deadline import ResetDeadline
from tools.sim.shared_envelope import DatagramCache, SharedEnvelope

# The minimum time from a close until the client reuses its port. It is so short that the previous
# session's OPEN and CLOSE records may still be in flight.
PORT_REUSE_NS = 3 * MS
RECORDED_MAX = 2000
MEASURED_SHARE = 0.25  # The share of OPENs for which the time to reach all tables is measured.
RTO_NS = 200 * MS  # A client's retransmission timeout.
# The number of grace periods for which a slow client retransmits. That is longer than every timeout
# of an agent.
SLOW_GRACE_PERIODS = 2
# The factor by which `LocalHealth` lengthens an agent's timeouts after the agent has stalled twice.
STALLED_TIMEOUT_FACTOR = 3
PATH_SIZE = 1500
SETTLE_STEP_NS = 100 * MS
INCONCLUSIVE_SHARE = 0.01  # The share of socket queries that get an inconclusive reply.


class Simulation(VirtualAgents):
    """Holds all state of one simulation.

    Args:
        random: the simulation's only source of randomness.
        seed_hosts: the peers that every host is configured with, or None if there is multicast.

    Attributes:
        seeds_beside_group: the peers that every host is configured with if there is multicast.
    """

    def __init__(
        self,
        random: Random,
        keys: Sequence[Key],
        timing: Timing | None = None,
        *,
        seed_hosts: frozenset[int] | None = None,
    ) -> None:
        super().__init__(timing or Timing())
        self.keys = keys
        self.random = random
        self.seed_hosts = seed_hosts
        self.seeds_beside_group: Sequence[int] = ()
        self.hosts: dict[int, Host] = {}
        self.live: dict[int, int] = {}  # Maps each client to the host that has its socket.
        self.free_at: dict[int, int] = {}  # Maps each client to when it may reuse its port.
        # Maps each slow client to the `host` and `has_segment` that were passed to `stall`.
        self.slow: dict[int, tuple[Host, bool]] = {}
        self.recorded: list[bytes] = []
        self.convergence: list[int] = []
        self.reached: int | None = None  # The host that received the last packet.
        self.network = SimulatedNetwork(random)
        self.datapath = Datapath(
            self.hosts,
            self.network,
            self._notify_agent,
            lambda: self.now,
            self.timing.silence_ms * MS,
        )
        self.reset_deadline = ResetDeadline(self, self.hosts, self._deliver_retransmit)
        self.hand_off: SimulatedHandOff | None = None
        self._datagram_cache = DatagramCache()
        self._opened: Counter[int] = Counter()  # The number of sessions that each client opened.
        self._last_open: dict[int, tuple[int, int]] = {}  # Each client's last host and time.
        # The clients whose previous OPEN, on another host, may still have been in its batch.
        self._reopened_quickly: set[int] = set()
        self._served: Counter[int] = Counter()  # The number of replies that each client received.
        # The (host id, client, initial sequence number) of each stray that arrived at a host.
        self._strays: set[tuple[int, int, int]] = set()

    def _arrive(self, client: int, host: Host, *, is_retransmit: bool) -> PacketOutcome:
        outcome = self.datapath.arrive(host, client, syn=False, is_retransmit=is_retransmit)
        if outcome.path not in ("local", "over"):
            self._strays.add((host.id, client, initial_seq(self._opened[client])))
        if outcome.path == "detour" and host.detour:
            self._strays.add((host.detour, client, initial_seq(self._opened[client])))
        return outcome

    def _deliver_retransmit(self, client: int, host: Host) -> bool:
        """Delivers a client's retransmission to `host`. Returns whether any stack received it."""
        return self._arrive(client, host, is_retransmit=True).host is not None

    # ---- agents ----

    def start_agent(self, host: Host) -> None:
        """Starts a new incarnation of a host's agent, on the state that the previous one left."""
        self.starts += 1
        host.up = True
        host.peers = set(self.seed_hosts or ())
        has_group = self.seed_hosts is None
        envelope = SharedEnvelope(
            host=host.id,
            incarnation=WALL_OFFSET_NS + self.starts,
            salt=self.starts << 32 | 0xABCD,
            keys=self.keys,
            cache=self._datagram_cache,
            accepted_twice=lambda header: self.violated(
                f"a datagram of host {header.sender} was accepted twice"
            ),
            group=host.group if has_group else None,
        )
        host.start(envelope, self.timing, self.violated, self.now, has_group=has_group)
        assert host.core is not None
        seeds = [address_of(seed) for seed in self.seeds_beside_group]
        host.core.handle_event(SeedsChanged(seeds), self.now)
        self.wake(host, self.now)

    def introduce_all(self) -> None:
        """Makes the newly started hosts members of each other, as if they had joined long ago."""
        cores = {host.id: host.core for host in self.hosts.values() if host.core is not None}
        incarnations = {number: core.own_incarnation for number, core in cores.items()}
        for number, core in cores.items():
            core.end_join()
            for other, incarnation in incarnations.items():
                if other != number:
                    endpoint = name_of(other), GOSSIP_PORT
                    core.introduce(incarnation, address_of(other), endpoint, self.now)
            self.hosts[number].peers.update(incarnations)

    def _wake_to_read(self, host: Host, soonest: int) -> None:
        """Wakes an agent to read new input, once its coalescing delay has passed."""
        self.wake(host, max(soonest, host.coalesce_until))

    def _wake_urgently(self, host: Host) -> None:
        """Wakes an agent for an urgent event, ignoring the coalescing delay."""
        host.has_urgent_wakeup = True
        self.wake(host, self.now + ITERATION_NS)

    def on_event(self, host: Host, core: SimulatedCore, event: OutgoingEvent) -> None:
        if self.hand_off:
            self.hand_off.on_event(host, event)
        if isinstance(event, MemberChanged):
            self.update_peers(host, event)
        elif isinstance(event, ReachabilityChanged):
            (host.unreachable.add if event.closed else host.unreachable.discard)(event.host)
        elif isinstance(event, DetourChanged):
            if event.via != host.detour:
                self.reset_deadline.restart(host)
            host.detour = event.via
        elif isinstance(event, FallbackChanged):
            host.copies_to = event.receivers
            self.counts["fallback_changes"] += 1
        elif isinstance(event, ProbeWanted):
            self._probe(host, event)
        elif isinstance(event, PathProbesWanted):
            for other, _ in event.hosts:
                self._probe_path(host, other)
        elif isinstance(event, SocketQueryWanted):
            self._send_query(host, event)
        elif isinstance(event, ResetWanted):
            self._reset_client(host, unpack_records(event.record)[0])
        elif isinstance(event, RetransmitWanted):
            self._trigger_retransmits(host, unpack_records(event.records))
        elif isinstance(event, OwnerFound):
            host.first_miss_at.pop(client_of(unpack_records(event.record)[0]), None)
        elif isinstance(event, SessionsLost) and event.fate == HOLD:
            self.datapath.begin_loss(host, event.host)
        elif isinstance(event, TablesComplete):
            host.complete_as_of = event.as_of
        elif isinstance(event, Synced):
            host.announced = True
            self.counts["partial" if event.partial else "synced"] += 1

    def _reset_client(self, host: Host, event: EventRecord) -> None:
        """Resets a client, and records a violation if any host still has its session.

        A reset with an earlier session's sequence number is harmless, as the client ignores it.
        """
        client = client_of(event)
        self.counts["told"] += 1
        if client in self.live and event.seq == initial_seq(self._opened[client]):
            self.violated(
                f"client {client} of host {self.live[client]} was reset by host {host.id}"
            )
        self.reset_deadline.end(client)
        self.free_at[client] = self.now + PORT_REUSE_NS

    def _trigger_retransmits(self, host: Host, events: Sequence[EventRecord]) -> None:
        """Makes clients retransmit, as an agent requested.

        It is a violation to prompt a client that never sent a stray to the agent's host. Prompting
        a client that did send a stray is acceptable, because without agents the host would have
        reset that client anyway.
        """
        for event in events:
            client = client_of(event)
            self.counts["prompted"] += 1
            if (host.id, client, event.seq) not in self._strays:
                self.violated(
                    f"host {host.id} made client {client} retransmit, but had received no stray "
                    "from it"
                )
            self.at(self.now + MS, partial(self._retransmit, client))

    def update_peers(self, host: Host, event: MemberChanged) -> None:
        """Updates a host's unicast peers after a membership change, as the real agent does."""
        if event.state is not MemberState.LEFT:
            host.peers.add(event.host)
        elif event.host not in (self.seed_hosts or ()):
            host.peers.discard(event.host)

    def _lookup_socket(self, host: Host, query: EventRecord) -> KernelView:
        """Returns a kernel's reply to a socket query.

        If the query's kind is RETRANSMIT, the reply also shows whether the socket has received the
        segment. Any other query only checks whether the socket exists.
        """
        client = client_of(query)
        if self.random.random() < INCONCLUSIVE_SHARE:
            return KernelView.UNCONFIRMED
        if client in host.sockets:
            _, has_segment = self.slow.get(client, (host, True))
            is_out_of_window = query.kind == EventKind.RETRANSMIT and not has_segment
            return KernelView.UNCONFIRMED if is_out_of_window else KernelView.FULL
        return KernelView.TRANSIENT if client in host.half_open else KernelView.ABSENT

    def _probe(self, host: Host, wanted: ProbeWanted) -> None:
        target = self.hosts.get(wanted.host)
        there = self.network.arrivals(host.id, wanted.host, self.now)
        if target is None or not target.up or not there:
            return
        if target.accepts(host.id):
            target.probed_at = self.now
        back = self.network.arrivals(wanted.host, host.id, there[0])
        for time in back:
            self.at(time, partial(self._on_reply, host, ProbeAnswered(wanted.host, wanted.nonce)))

    def _probe_path(self, host: Host, other: int) -> None:
        """Sends a path probe. A simulated path may lose packets, but never limits the MTU."""
        data = EventRecord(
            EventKind.PATH, 4, 0, 0, host.id, PATH_SIZE, PATH_SIZE, bytes(16), self.now
        ).pack()
        for time in self.network.arrivals(host.id, other, self.now):
            self.at(time, partial(self._on_path_probe, self.hosts[other], data))

    def _on_path_probe(self, host: Host, data: bytes) -> None:
        if host.runs and host.core is not None:
            host.replies.append(PathProbes(data))

    def _send_query(self, host: Host, wanted: SocketQueryWanted) -> None:
        """Sends a socket query to a host's XDP program, which replies even without its agent."""
        self.counts["asked"] += 1
        target = self.hosts.get(wanted.host)
        there = self.network.arrivals(host.id, wanted.host, self.now)
        if target is None or not target.up or not there or not target.accepts(host.id):
            return
        (row,) = unpack_records(wanted.record)
        answer = SocketQueryAnswered(wanted.nonce, self._lookup_socket(target, row))
        for time in self.network.arrivals(wanted.host, host.id, there[0]):
            self.at(time, partial(self._on_reply, host, answer))

    def _on_reply(self, host: Host, answer: ProbeAnswered | SocketQueryAnswered) -> None:
        if host.runs and host.core is not None:
            host.replies.append(answer)
            self.wake(host, self.now + ITERATION_NS)

    def send(self, source: Host, destination: tuple[str, int] | None, data: bytes) -> None:
        receivers = self._unicast_receivers(source, destination)
        is_multicast = destination is None and self.seed_hosts is None
        copies = is_multicast + len(receivers)
        source.cpu.used_ns += copies * COPY_COST_NS
        self.counts["datagrams"] += copies
        self.counts["bytes"] += len(data) * copies
        if len(self.recorded) < RECORDED_MAX:
            self.recorded.append(data)
        if is_multicast:
            missed = self.network.without_multicast
            joined = (host for host in self.hosts.values() if host.group == source.group)
            group = [host for host in joined if host.id not in missed]
            self._transmit(source, group, data, is_multicast=True)
        self._transmit(source, receivers, data, is_multicast=False)

    def _transmit(
        self, source: Host, receivers: Collection[Host], data: bytes, *, is_multicast: bool
    ) -> None:
        arrivals, now, number = self.network.arrivals, self.now, source.id
        for host in receivers:
            if host is not source and host.up and host.core is not None:
                for time in arrivals(number, host.id, now):
                    self.at(time, partial(self.deliver, host, data, number, is_multicast))

    def _unicast_receivers(
        self, source: Host, destination: tuple[str, int] | None
    ) -> Collection[Host]:
        """Returns the hosts to which a datagram is sent by unicast.

        If `destination` is None, these are the hosts that have requested copies. Without a
        multicast group, they are all of the source's peers.
        """
        if destination is not None:
            host = self.hosts.get(host_at(destination[0]))
            return () if host is None else (host,)
        known = sorted(source.copies_to if self.seed_hosts is None else source.peers - {source.id})
        return [self.hosts[host] for host in known if host in self.hosts]

    def deliver(self, host: Host, data: bytes, source: int, is_multicast: bool = False) -> None:
        """Delivers a datagram to a host's gossip socket."""
        if (
            self.network.buffer_if_clogged(host.id, data, source, is_multicast)
            or host.core is None
            or not host.up
        ):
            return
        if len(host.inbox) < host.size.datagrams:
            host.inbox.append((data, source, is_multicast))
        if host.runs and (self.timing.is_prompt or is_urgent(data)):
            self._wake_to_read(host, self.now + ITERATION_NS)

    def unclog(self, host: Host) -> None:
        """Delivers all datagrams that a clogged host has buffered, at once."""
        for datagram in self.network.clogged.pop(host.id, []):
            self.deliver(host, *datagram)

    def thaw(self, host: Host) -> None:
        """Resumes a frozen agent, as SIGCONT does."""
        if host.frozen:
            host.frozen = False
            host.runs_since = self.now
            self.wake(host, self.now)

    def leave(self, host: Host) -> None:
        """Makes an agent announce its departure and exit. Its sessions must already be closed."""
        if host.runs and host.core is not None:
            host.core.handle_event(Leave(), self.now)
            self.drain_core(host, host.core)
            while host.core.datagrams_waiting:
                self.drain_core(host, host.core)
        host.kill_agent()
        host.gone = True

    def core_counts(self) -> dict[str, int]:
        """Returns the `GossipCounters` by name, summed over all hosts and incarnations."""
        total: Counter[str] = Counter()
        for host in self.hosts.values():
            total.update(host.past_counters)
            if host.core is not None:
                total.update(asdict(host.core.counters))
        return dict(total)

    # ---- kernel and clients ----

    def _notify_agent(self, host: Host, kind: EventKind, client: int, sender: int) -> None:
        """Reports an XDP event to the agent. A killed or frozen agent misses the event."""
        self.counts["repeated" if kind is EventKind.RETRANSMIT else kind.name.lower()] += 1
        if host.core is None or host.frozen:
            return
        rings = {
            EventKind.MISS: host.misses,
            EventKind.RETRANSMIT: host.retransmits,
            EventKind.RETRANSMIT_REMOTE: host.delegated,
        }
        if kind in rings:  # These kinds do not wake the agent.
            row = record(kind, client, session=self._opened[client], replies=self._served[client])
            rings[kind].append(row._replace(at=self.now))
            return
        if kind is EventKind.CLAIM:
            host.ring.append(record(kind, client))
        else:
            stray = record(kind, client, host=sender)
            host.core.handle_event(Misdirected(stray.pack()), self.now)
        self._wake_urgently(host)

    def socket_event(self, host: Host, kind: EventKind, client: int) -> None:
        """Reports a sockops event. A killed agent misses it, but finds the sockets on restart."""
        if host.core is not None and host.log is not None:
            host.ring.append(record(kind, client))
            entry = host.entry(client)
            if kind is EventKind.OPEN and entry is not None and entry[0] != host.id:
                self._wake_urgently(host)

    def open(self, client: int, host: Host) -> None:
        """Delivers a client's SYN to a host and completes the handshake immediately."""
        self.begin(client, host)
        if client in self.live:
            self._establish(client)

    def begin(self, client: int, host: Host) -> None:
        """Delivers a client's SYN to a host, which creates a half-open socket."""
        outcome = self.datapath.arrive(host, client, syn=True)
        owner = None if outcome.host is None else self.hosts[outcome.host]
        if self.hand_off and owner is host:
            owner = self.hand_off.place(host)
        if owner is not None:
            self._opened[client] += 1
            self.datapath.forget(client)
            owner.half_open.add(client)
            self.live[client] = owner.id

    def acknowledge(self, client: int, host: Host) -> None:
        """Delivers the handshake's final ACK to `host`. The SYN may have gone to another host."""
        owner = self.live.get(client)
        if owner is None or client not in self.hosts[owner].half_open:
            return
        self.reached = None
        if host.up:
            self.packet(client, host)
        if self.reached == owner:
            self._establish(client)
            self.measure_convergence(client)
        else:  # The client retransmits the ACK.
            self.at(self.now + RTO_NS, partial(self.acknowledge, client, self.hosts[owner]))

    def _establish(self, client: int) -> None:
        owner = self.hosts[self.live[client]]
        owner.half_open.discard(client)
        owner.sockets.add(client)
        host, opened_at = self._last_open.get(client, (owner.id, 0))
        batch_ns = (self.timing.calm_interval_ms + self.timing.turn_ms) * MS
        is_quick = host != owner.id and self.now - opened_at < batch_ns
        (self._reopened_quickly.add if is_quick else self._reopened_quickly.discard)(client)
        self._last_open[client] = owner.id, self.now
        self.counts["opens"] += 1
        self.socket_event(owner, EventKind.OPEN, client)

    def close(self, client: int, *, linger: bool) -> None:
        """Closes a client's session on the host that has its socket."""
        owner = self.hosts[self.live.pop(client)]
        was_open = client in owner.sockets
        owner.sockets.discard(client)
        owner.half_open.discard(client)
        self.free_at[client] = self.now + PORT_REUSE_NS
        if not was_open:
            return  # A half-open socket was never announced.
        self.counts["closes"] += 1
        self.socket_event(owner, EventKind.CLOSE_LINGER if linger else EventKind.CLOSE, client)

    def end_sessions(self, host: Host) -> None:
        """Ends all sessions of a crashed host, without any CLOSE event."""
        for client in [client for client, owner in self.live.items() if owner == host.id]:
            del self.live[client]
            self.free_at[client] = self.now + PORT_REUSE_NS
        host.sockets.clear()
        host.half_open.clear()

    def stall(self, client: int, host: Host, *, has_segment: bool) -> None:
        """Makes a live client retransmit data to `host` for longer than the grace period.

        The owner has the socket, but has received the data only if `has_segment` is set.
        """
        self.slow[client] = host, has_segment
        self.packet(client, host)
        end = self.now + SLOW_GRACE_PERIODS * self.timing.silence_ms * MS
        for time in range(self.now + RTO_NS, end, self.random.randint(RTO_NS, 4 * RTO_NS)):
            self.at(time, partial(self._retransmit, client))
        self.at(end, lambda: self.slow.__delitem__(client))

    def _retransmit(self, client: int) -> None:
        if client in self.slow and client in self.live and (host := self.slow[client][0]).up:
            self.packet(client, host, is_retransmit=True)

    def packet(self, client: int, host: Host, *, is_retransmit: bool = False) -> None:
        """Delivers a packet of a live or ended session to a host, and checks where it ends up.

        A live session's packet must reach its owner or be lost to a fault. The client of an ended
        session must be reset in time.
        """
        owner = self.live.get(client)
        outcome = self._arrive(client, host, is_retransmit=is_retransmit)
        self.reached = outcome.host
        self.counts[f"packets_{outcome.path}"] += 1
        self.counts["packets_refused"] += outcome.refused
        if owner is None:
            self.free_at[client] = self.now + PORT_REUSE_NS
            if outcome.host is None:
                self.reset_deadline.begin(client, host)
            else:
                self.reset_deadline.end(client)
        elif outcome.host is not None and outcome.host != owner:
            self.counts["misdelivered"] += 1
            self.violated(
                f"client {client} of host {owner} was answered by host {outcome.host} "
                f"({outcome.path}), after the router sent its packet to host {host.id}"
            )
        elif outcome.host is None and not outcome.lost:
            self.violated(f"host {host.id} did not find host {owner}, the owner of client {client}")
        elif not is_retransmit:
            self._served[client] += outcome.host == owner

    # ---- invariants ----

    def settle(self) -> None:
        """Keeps the simulation running until the tables match the kernels' sockets, up to a limit.

        The limit is the time that an agent needs to detect a dead host, if a recent stall has
        stretched the agent's timeouts.

        The OPEN of a connection can beat that of a later one from the same port on another host, if
        its clock is ahead or its batch is stamped later. The later connection then has no open
        entry until its next packet (docs/reference/corner-cases.md), so it sends one.
        """
        running = [host for host in self.hosts.values() if host.runs]
        is_skewed = any(host.wall_skew for host in self.hosts.values())
        for client, owner in sorted(self.live.items()):
            may_lose = is_skewed or client in self._reopened_quickly
            entry = self.hosts[owner].entry(client) if self.hosts[owner].runs else (owner, False)
            if may_lose and (entry is None or entry[1]):
                self.packet(client, max(running, key=lambda host: host.id != owner))
        limit = self.now + STALLED_TIMEOUT_FACTOR * self.timing.death_ms * MS
        limit += INTERVAL_MAX_NS if self.hand_off else 0  # An offer may have been lost.
        while self.now < limit and not self.violations and self.differences():
            self.counts["settled_late"] = 1
            self.run_until(self.now + SETTLE_STEP_NS)

    def check_tables(self) -> None:
        """Checks that every table matches the kernels' sockets. Call it after a quiet period."""
        for difference in self.differences():
            self.violated(difference)

    def differences(self) -> list[str]:
        """Describes each difference between a running host's table and the kernels' sockets."""
        found = self.hand_off.differences() if self.hand_off else []
        clients = sorted(set(self.live) | set(self.free_at))
        for host in self.hosts.values():
            for client in clients if host.runs else ():
                entry = host.entry(client)
                shown = None if entry is None or entry[1] else entry[0]
                if shown != self.live.get(client):
                    found.append(
                        f"host {host.id} lists {shown} as the owner of client {client}, but the "
                        f"real owner is {self.live.get(client)}"
                    )
        return found

    def check_packets(self) -> None:
        """Checks that each host's table leads every session's packets to the session's owner.

        No packet may be refused, flooded or lost. Call it after a quiet period.
        """
        before = self.counts.copy()
        for client, owner in sorted(self.live.items()):
            for host in self.hosts.values():
                if host.runs:
                    self.packet(client, host)
                    if self.reached != owner:
                        self.violated(
                            f"a packet of client {client} did not get from host {host.id} to its "
                            f"owner, host {owner}"
                        )
        if self.counts["packets_flood"] > before["packets_flood"]:
            self.violated("a packet was flooded although its session is in every table")
        self.counts = before

    def measure_convergence(self, client: int) -> None:
        """Measures, for a sample of the OPENs, the time until every running host has the entry."""
        opened, owner = self.now, self.live.get(client)

        def poll() -> None:
            if self.live.get(client) != owner:
                return
            entries = (host.entry(client) for host in self.hosts.values() if host.runs)
            if all(entry is not None and entry[0] == owner for entry in entries):
                self.convergence.append(self.now - opened)
            elif self.now - opened < 2000 * MS:
                self.at(self.now + MS // 2, poll)

        if self.random.random() < MEASURED_SHARE and owner is not None and self.hosts[owner].runs:
            self.at(self.now + MS // 2, poll)
