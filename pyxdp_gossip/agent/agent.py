# SPDX-License-Identifier: BSD-2-Clause
"""Builds the parts of one host's agent, and dispatches the gossip core's events to them.

Everything runs in one thread, in the host's network namespace. Only `Agent.wake` is thread-safe.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import asdict
from ipaddress import ip_address
from types import MappingProxyType
from typing import Any, Final, Self

from pyxdp_gossip import netlink
from pyxdp_gossip._native import OwnershipLog
from pyxdp_gossip.afxdp import busy_poll
from pyxdp_gossip.agent import startup
from pyxdp_gossip.agent.context import AgentContext, slots_of
from pyxdp_gossip.agent.drain_file import DrainFile
from pyxdp_gossip.agent.hand_off.hand_off import HandOff
from pyxdp_gossip.agent.health.health import Health
from pyxdp_gossip.agent.health.load import Arrivals
from pyxdp_gossip.agent.health.monitor import HealthCheck
from pyxdp_gossip.agent.health.status import status_of
from pyxdp_gossip.agent.loop import EventLoop
from pyxdp_gossip.agent.missing_lookups import MissingLookups
from pyxdp_gossip.agent.network.network import Network
from pyxdp_gossip.agent.reload import ServiceChanges
from pyxdp_gossip.agent.reset.resets import Resets
from pyxdp_gossip.agent.sessions.history import HistoryRecorder, PendingHistoryQuery
from pyxdp_gossip.agent.sessions.sessions import Sessions
from pyxdp_gossip.agent.unowned_strays import MissTotals, UnownedStraysCheck
from pyxdp_gossip.config.announce import AnnounceConfig, validate_checks
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.dataplane.dataplane import Dataplane
from pyxdp_gossip.dataplane.maps.pins import FolderLock
from pyxdp_gossip.dataplane.programs import repin
from pyxdp_gossip.dataplane.uplink import Uplink
from pyxdp_gossip.errors import ConfigError, DuplicateHostError, HostError
from pyxdp_gossip.gossip.events import (
    DatagramRefused,
    Drain,
    DuplicateHost,
    FlushNow,
    ForgetMember,
    HistoryQueryReceived,
    HistoryReplyReceived,
    IncompatibleHost,
    KeysChanged,
    Leave,
    MemberChanged,
    MemberForgotten,
    MemberState,
    OffersChanged,
    OwnerFound,
    PathChanged,
    PathMtuChanged,
    PathProbesWanted,
    ProbeWanted,
    ReachabilityChanged,
    ResetWanted,
    RetransmitWanted,
    SegmentsLost,
    SessionsLost,
    SocketQueryAnswered,
    SocketQueryWanted,
    SupportChanged,
    Synced,
    TablesComplete,
    Undrain,
    UnknownService,
    VmRolledBack,
)
from pyxdp_gossip.log.adapter import ErrorThrottle
from pyxdp_gossip.session import Address, Service, Session
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

REATTACH_INTERVAL_NS: Final = 5 * NS_PER_S
DATAGRAMS_PER_ITERATION: Final = 256
"""The most gossip datagrams that the agent reads before it reads the kernel's events again.

The limit is large enough for one heartbeat from each host.
"""


class Agent:
    """One host's agent. The constructor attaches the BPF programs, and `__exit__` detaches them.

    Args:
        log: a logger as returned by `log_of()`.
        publish: is called with each event after the agent has handled it. The events come from the
            gossip core, and from changes of an interface or of its RX queues.

    Attributes:
        synced: the result of the join, or None while the join is in progress.

    Raises:
        ConfigError, HostError: the agent cannot start; nothing is left attached.
    """

    def __init__(self, config: Config, *, log: Any, publish: Callable[[object], None]) -> None:
        self.config = config
        self.log = log
        self.synced: Synced | None = None
        self._failure: Exception | None = None
        self._stay_attached = False
        self._reattach_at = 0
        startup.warn_of_settings_without_effect(config, log)
        startup.warn_of_observed_services(config, log)
        settings = startup.dataplane_settings(config, slots_of(dict(enumerate(config.services))))
        with ExitStack() as stack:
            enter = stack.enter_context
            self._pins_lock = enter(closing(FolderLock(config.dataplane.pins)))
            self._drain_file = DrainFile(config, log)
            repin.repin(config, [Uplink(one).device.index for one in config.host.uplinks])
            self.dataplane = plane = enter(Dataplane(settings))
            startup.log_adoption(plane, log)
            services = plane.settings.by_slot
            self._context = context = AgentContext(
                config, plane, services, slots_of(services), log, ErrorThrottle(log), publish
            )
            self.network = network = enter(closing(Network(context, self._on_interface_changed)))
            ownership = OwnershipLog(plane.table4, plane.table6, config.host.id)
            self.core = core = startup.make_core(config, plane, ownership, services)
            now = time.monotonic_ns()
            self._resets = resets = enter(closing(Resets(context, network.gossip.vrf)))
            self.sessions = sessions = enter(
                closing(Sessions(context, core, ownership, network, resets.tickles, now))
            )
            self._reload = ServiceChanges(context, sessions)
            self._lookups = MissingLookups(context, self._reload, sessions.events.nat_sessions)
            self._arrivals = Arrivals(plane.reports)
            self._unowned = UnownedStraysCheck(self._miss_totals)
            checks: list[HealthCheck] = [
                lambda _: self._lookups.problems(),
                lambda view: self.hand_off.problems(view.now),
            ]
            self.health = enter(
                closing(Health(context, core, network, sessions.events, checks, now))
            )
            self.hand_off = HandOff(context, core, network, self.health, sessions.events.behind_nat)
            self._loop = enter(closing(self._make_loop()))
            self._start(time.monotonic_ns())
            if self._drain_file.was_draining:
                log.info("drain continued")
                self.drain(persist=True)
            self._stack = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *exc: object) -> None:
        """Closes the agent and detaches its programs.

        After a failure or `stop(stay_attached=True)`, the programs stay attached as they would
        after a crash, and the next agent takes them over. Announced routes always stay, because
        the proxy keeps serving.
        """
        if self._stay_attached or (kind and not issubclass(kind, DuplicateHostError)):
            self.dataplane.abandon()
        self._stack.close()

    # ---- starting ----

    def _make_loop(self) -> EventLoop:
        return EventLoop(
            self._read_events,
            self.network.gossip_filenos,
            {
                self.network.probe_socket.fileno(): self._read_probes,
                self.network.changes.fileno(): self._read_changes,
                self.dataplane.reports.anomalies_fd: self.sessions.history.write,
            },
            urgent_fds=self.sessions.events.urgent_fds(),
            timers=self.core,
            housekeeping=self._housekeeping,
            end_iteration=self._end_iteration,
            flush_ns=self.config.gossip.timing.flush_interval_ms * NS_PER_MS,
        )

    def _start(self, now: int) -> None:
        """Attaches the BPF programs, as the last step of the constructor.

        A start that fails in an earlier step therefore leaves the previous agent's programs in
        place. If this agent created new, empty tables, the previous agent's XDP program keeps
        running until the join has filled the new tables.
        """
        self._on_underlay_changed(now)
        # Build the header templates for the hosts taken over from the previous agent. The new XDP
        # program needs the templates as soon as it is attached.
        self._handle_core_events(now)
        takes_over = self.dataplane.has_predecessor and not self.dataplane.adopted
        self.sessions.attach(now)
        self._lookups.check()
        if not takes_over:
            self._attach_xdp()

    def _attach_xdp(self) -> None:
        for uplink in self.network.attach():
            startup.log_attachment(self.dataplane, uplink, self.log)
            self.health.settings_check.log_faults(uplink)
            if self.config.dataplane.busy_poll:
                text = busy_poll.advice(uplink.name)
                self.log.info("busy polling", text=text, interface=uplink.name)

    # ---- operations for the agent's caller ----

    def run_once(self) -> None:
        """Waits for the next event or timer, and runs one iteration of the event loop.

        Raises:
            DuplicateHostError: another running host has this id.
            HostError: this host has lost a resource that the agent needs, such as its address.
        """
        self._loop.run_once()
        if self._failure:
            raise self._failure

    def wake(self) -> None:
        """Makes `run_once` return soon. Any thread may call it."""
        self._loop.wake()

    def stop(self, stay_attached: bool = False) -> None:
        """Announces that this host leaves the POP. `__exit__` then detaches the programs.

        Args:
            stay_attached: stop for an upgrade. The agent announces nothing, so the other hosts
                see this host as *silent*, and the programs stay attached for the next agent.
        """
        self._stay_attached = stay_attached
        if stay_attached:
            return
        now = time.monotonic_ns()
        self.core.handle_event(Leave(), now)
        self._send(now)
        self.dataplane.adopt_predecessor()

    def drain(self, *, persist: bool = False) -> None:
        """Announces to the POP that this host expects no new sessions; see `Node.drain`."""
        if persist:
            self._drain_file.store(True)
        self._set_draining(True)

    def undrain(self) -> None:
        """Ends the drain, so that this host accepts new sessions again."""
        self._drain_file.store(False)
        self._set_draining(False)

    def _set_draining(self, is_draining: bool) -> None:
        now = time.monotonic_ns()
        self.health.readiness.is_draining = is_draining
        self.sessions.udp.set_draining(is_draining, now)
        self.core.handle_event(Drain() if is_draining else Undrain(), now)
        self.health.update(now)
        self.hand_off.housekeeping(now)

    def announce(self) -> None:
        """Stops waiting for other hosts, because the operator confirms that this host is alone."""
        self.health.readiness.force()
        self.health.update(time.monotonic_ns())

    def services(self) -> Mapping[Service, int]:
        """Returns a read-only mapping from each service to its slot.

        Any thread may look up a service in the mapping, but must not iterate over it.
        """
        return MappingProxyType(self._context.slots)

    @property
    def is_ready(self) -> bool:
        """Whether this host may be announced."""
        return self.health.readiness.is_ready

    @property
    def has_joined(self) -> bool:
        """Whether this host is ready, or will be ready as soon as its proxy is."""
        return self.health.readiness.may_announce

    def status(self) -> dict[str, Any]:
        """Returns the status of this host and of the whole POP, as JSON values."""
        now = time.monotonic_ns()
        view, problems = self.health.run_checks(now)
        states = self.network.peers.states
        status = status_of(view, problems, self.health.readiness, self.dataplane, states)
        for service, keys in zip(view.services, status["services"], strict=True):
            keys |= self.hand_off.status_of(service)
        return {
            **status,
            "arrivals": dict(self._arrivals.counts),
            "sessions": self.sessions.count,
            "clients_udp": len(self.sessions.udp),
            "interfaces": self.network.underlay.report()["interfaces"],
            "announced": self.health.announcing.status(),
            "warnings": self.health.settings_check.warnings(now),
        }

    def change_keys(self, keys: Sequence[Key]) -> None:
        """Changes the gossip keys. The first key encrypts, and all keys decrypt.

        Raises:
            ConfigError: `keys` is empty, or this POP does not encrypt its gossip.
        """
        if not keys:
            raise ConfigError("cannot change the keys: at least one key is required")
        if self.config.gossip.insecure:
            raise ConfigError("cannot change the keys, because [gossip] insecure = true is set")
        self.core.handle_event(KeysChanged(tuple(keys)), time.monotonic_ns())
        self.network.change_keys(keys)
        if self.health.change_keys(tuple(keys)):
            ids = [key.id for key in keys]
            self.log.info("keys changed", first=keys[0].id, keys=len(keys), ids=ids)

    def change_announce(self, config: AnnounceConfig | None, services: Sequence[Service]) -> None:
        """Announces the VIPs of `services` from now on, or no VIPs if `config` is None.

        Raises:
            HostError: the routing table cannot be read; nothing was changed.
        """
        self.health.announcing.change(config, services)

    def change_services(self, services: Sequence[Service], *, remove: bool) -> list[Service]:
        """Adds, updates or removes services (see `ServiceChanges.apply`), and announces the VIPs.

        Returns:
            The existing services that `services` does not list.

        Raises:
            ConfigError: there are too many services, or a service's connections bypass the sockets
                of this network namespace; nothing was changed.
            HostError: the kernel refused a request.
        """
        validate_checks(services)
        unlisted = self._reload.apply(services, remove=remove)
        self._lookups.check()
        self._check_addresses(time.monotonic_ns())
        self.health.announcing.change_services(services, () if remove else set(unlisted))
        self.hand_off.housekeeping(time.monotonic_ns())
        return unlisted

    def udp_sessions(self) -> list[Session]:
        """Returns this host's UDP sessions, as learned from its servers' replies."""
        return self.sessions.udp.sessions()

    def members(self) -> dict[int, MemberState]:
        """Returns the state of each known peer, by host id."""
        return dict(self.network.peers.states)

    def forget(self, host: int) -> None:
        """Makes all hosts forget a host that is dead or has left.

        Raises:
            ConfigError: the host is active, or is not in the member list.
        """
        state = self.network.peers.states.get(host)
        if state is None and host != self.config.host.id:
            raise ConfigError(
                f"host {host} is not a member: `pyxdp-gossip members` lists all members"
            )
        if state is None or state.active:
            raise ConfigError(f"host {host} is still running: drain it and shut it down first")
        self.core.handle_event(ForgetMember(host), now := time.monotonic_ns())
        self._handle_core_events(now)

    def query_history(
        self, client: Address, port: int, since_ms: int
    ) -> tuple[HistoryRecorder, PendingHistoryQuery]:
        """Requests a client's history from every other host, except the hosts that left the POP.

        This host's pending anomalies are first written to its history file, so that the caller
        finds them when it searches that file.
        """
        now = time.monotonic_ns()
        self.sessions.history.write(now)
        states = self.members()
        others = {host for host, state in states.items() if state is not MemberState.LEFT}
        return self.sessions.history, self.sessions.history.query(
            client, port, since_ms, others, now
        )

    def report(self) -> dict[str, Any]:
        """Returns all counters, as JSON values."""
        plane = self.dataplane
        return {
            "host": self.config.host.id,
            "mode": plane.forwarding,
            "attached": plane.mode,
            **self.network.underlay.report(),
            "synced": self.synced is not None and not self.synced.partial,
            "members": {str(host): state.value for host, state in self.members().items()},
            "dataplane": plane.reports.statistics().as_dict(),
            "gossip": asdict(self.core.counters),
            "socket": asdict(self.network.gossip.counters),
            "table": {"v4": len(plane.table4), "v6": len(plane.table6)},
            "services": {
                str(one): asdict(found) for one, found in plane.reports.outcomes().items()
            },
        }

    # ---- callbacks of the event loop ----

    def _read_events(self, now: int) -> bool:
        has_backlog = self.sessions.read(now)
        datagrams = self.network.receive_gossip(DATAGRAMS_PER_ITERATION)
        self.core.receive_datagrams(datagrams, now)
        return has_backlog or len(datagrams) == DATAGRAMS_PER_ITERATION

    def _read_probes(self, now: int) -> None:
        confirmer = self.sessions.confirmer
        for reply in self.network.probes.receive():
            if not (isinstance(reply, SocketQueryAnswered) and confirmer.on_reply(reply)):
                self.core.handle_event(reply, now)

    def _read_changes(self, now: int) -> None:
        # While refreshes are rate-limited, the netlink notifications are left unread. Their socket
        # stays readable, so a later iteration handles them.
        if self.network.underlay.may_refresh(now) and self.network.changes.drain():
            self._refresh_underlay(now)

    def _refresh_underlay(self, now: int) -> None:
        self.network.underlay.refresh()
        self._on_underlay_changed(now)

    def _on_underlay_changed(self, now: int) -> None:
        self.core.handle_event(PathChanged(self.network.underlay.datagram_max), now)
        for host in self.network.peers.states:
            self.core.handle_event(self.network.peers.route_of(host), now)
        self._check_addresses(now)

    def _check_addresses(self, now: int) -> None:
        self.health.addresses.check((service.vip for service in self._context.slots), now)

    def _housekeeping(self, now: int) -> None:
        underlay = self.network.underlay
        self.network.poll_discovery()
        self._lookups.check_if_due(now)
        self.health.housekeeping(now)
        self._lookups.hold_bound(self.health.bound_elsewhere)
        self.sessions.set_unusable(self.health.unusable_vips(now), self.health.failing_udp(), now)
        self.sessions.housekeeping(now)
        xdp_resets = self.sessions.history.xdp_resets
        if clients := self._unowned.check(xdp_resets, self.sessions.count, now):
            self.health.on_unowned_strays(clients, now)
        self.hand_off.on_new_clients(self._arrivals.poll(), now)
        self.hand_off.housekeeping(now)
        if underlay.needs_refresh and underlay.may_refresh(now):
            self._refresh_underlay(now)
        elif self.health.addresses.is_address_missing:
            self._check_addresses(now)
        underlay.check_queues(now)
        if now >= self._reattach_at:
            self._reattach_at = now + REATTACH_INTERVAL_NS
            self._reattach(now)

    def _miss_totals(self) -> MissTotals:
        plane, slots = self.dataplane, self._context.services
        outcomes = plane.maps.outcomes
        sent = sum(map(outcomes.agent_resets, slots)), sum(map(outcomes.kernel_resets, slots))
        return MissTotals(
            self.core.counters.misses_dropped,
            plane.reports.statistics().passed_lost,
            None if plane.attachments.uncounted_resets else sent,
        )

    def _reattach(self, now: int) -> None:
        """Reattaches the BPF programs that another tool has detached.

        The agent has to poll for this, because the kernel sends no notification of a detachment.
        """
        if self.network.underlay.lacks_program:
            self._refresh_underlay(now)
        try:
            self._pins_lock.refresh()
            if missing := self.dataplane.reattach():
                self.sessions.events.resync_soon()
                self._context.errors.log_once(
                    f"another program removed {', '.join(missing)}; the agent has undone this. To "
                    "remove the BPF programs permanently, run `pyxdp-gossip leave`"
                )
        except HostError as error:
            self._context.errors.log_once(error)

    def _end_iteration(self, now: int) -> None:
        # After one second without this heartbeat, the BPF programs assume that no agent is running.
        self.dataplane.maps.heartbeat(now)
        if self._loop.has_urgent_wakeup:
            self.core.handle_event(FlushNow(), now)
        self._handle_core_events(now)
        self._send(now)
        self._resets.tickles.send_due(self.network.peers.states, now)

    def _handle_core_events(self, now: int) -> None:
        while (event := self.core.next_event()) is not None:
            HANDLERS[type(event)](self, event, now)
            self._context.publish(event)
        self.hand_off.flush()
        if records := self._resets.flush():
            self.sessions.history.record_resets(records)

    def _send(self, now: int) -> None:
        for destination, data in self.core.datagrams_to_send(now):
            self.network.gossip.send(destination, data)

    # ---- event handlers ----

    def _on_interface_changed(self) -> None:
        # Socket events may have been missed while the interface was changing.
        self.sessions.events.resync_soon()

    def _on_member_changed(self, event: MemberChanged, now: int) -> None:
        if event.state.active and self.network.peers.states.get(event.host) is MemberState.DEAD:
            self._resets.tickles.on_host_returned(event.host)
        if event.state not in (MemberState.SUSPECT, MemberState.SILENT):
            self.dataplane.maps.set_draining(event.host, event.state is MemberState.DRAINING)
        self.network.peers.on_member_changed(event)
        self.core.handle_event(self.network.peers.route_of(event.host), now)
        self.sessions.history.on_member_changed(event)
        self.hand_off.on_peers_changed()

    def _on_member_forgotten(self, event: MemberForgotten, _now: int) -> None:
        self.dataplane.maps.set_returning(event.host, False)
        self.network.peers.on_member_forgotten(event.host)
        self.hand_off.on_member_forgotten(event.host)

    def _on_reachability_changed(self, event: ReachabilityChanged, now: int) -> None:
        self.network.peers.on_reachability_changed(event)
        self.hand_off.on_peers_changed()
        if event.closed is None:
            self._resets.tickles.on_host_returned(event.host)

    def _on_sessions_lost(self, event: SessionsLost, now: int) -> None:
        self._resets.tickles.on_sessions_lost(event, now)
        self._unowned.on_sessions_lost(now)

    def _on_reset_wanted(self, event: ResetWanted, now: int) -> None:
        self._resets.on_reset_wanted(event, now)
        self._unowned.on_reset_wanted(event, now)

    def _on_synced(self, event: Synced, now: int) -> None:
        self._attach_xdp()
        self.synced = event
        # The join waits for one reply after another, and a coalescing delay would slow each step.
        # The delay is therefore enabled only when the join has ended.
        self._loop.coalesce_ns = self.config.gossip.timing.rest_ms * NS_PER_MS
        if event.partial:
            self.log.warning("synced partly")
        else:
            self.log.info("synced")
        self.health.on_synced(now)

    def _on_duplicate(self, event: DuplicateHost, now: int) -> None:
        address = event.address[0]
        if not event.fatal:
            self.log.error("duplicate host id", address=address, other=address)
        # After a change of [host] address, the previous agent's XDP program still answers probes at
        # the old address with this host's id. That looks like a duplicate id, but it is no error if
        # the address belongs to this machine.
        elif not (self.dataplane.has_predecessor and netlink.interface_with(ip_address(address))):
            self._failure = DuplicateHostError(
                f"host id {self.config.host.id} is taken by the host at {address}: "
                "give each host of the POP its own [host] id"
            )

    def _on_incompatible(self, event: IncompatibleHost, _now: int) -> None:
        self.log.error(
            "incompatible host", text=str(event), peer=event.host, address=event.address[0]
        )

    def _on_rollback(self, _event: VmRolledBack, _now: int) -> None:
        self._failure = HostError(
            "this virtual machine was restored from a snapshot, so the agent must restart; "
            "systemd does that automatically"
        )


HANDLERS: Final[dict[type, Callable[[Agent, Any, int], object]]] = {
    MemberChanged: Agent._on_member_changed,
    SupportChanged: lambda agent, event, _: agent.dataplane.maps.set_returning(
        event.host, event.returns_unknown_ids
    ),
    MemberForgotten: Agent._on_member_forgotten,
    OffersChanged: lambda agent, event, _: agent.hand_off.on_offers_changed(event),
    ReachabilityChanged: Agent._on_reachability_changed,
    SessionsLost: Agent._on_sessions_lost,
    PathProbesWanted: lambda agent, event, _: agent.network.probes.send_path_probes(event.hosts),
    PathMtuChanged: lambda agent, event, _: agent.network.peers.on_path_mtu_changed(event),
    ProbeWanted: lambda agent, event, _: agent.network.probes.send(event),
    Synced: Agent._on_synced,
    SocketQueryWanted: lambda agent, event, _: agent.network.probes.send_query(
        event, agent._context.services
    ),
    ResetWanted: Agent._on_reset_wanted,
    SegmentsLost: lambda agent, _, now: agent.health.on_segments_lost(now),
    OwnerFound: lambda agent, event, _: agent._resets.on_owner_found(event),
    RetransmitWanted: lambda agent, event, _: agent._resets.tickles.on_retransmit_wanted(event),
    TablesComplete: lambda agent, event, _: agent.dataplane.maps.lost_clients.set_complete(
        event.as_of
    ),
    DatagramRefused: lambda agent, event, now: agent.health.on_datagram_refused(event, now),
    DuplicateHost: Agent._on_duplicate,
    VmRolledBack: Agent._on_rollback,
    IncompatibleHost: Agent._on_incompatible,
    UnknownService: lambda *_: None,  # The health check `missing_services` reports this case.
    HistoryQueryReceived: lambda agent, event, now: agent.sessions.history.on_query(event, now),
    HistoryReplyReceived: lambda agent, event, _: agent.sessions.history.on_reply(event),
}
"""Maps each event type of the gossip core to its handler; `now` is in ns."""
