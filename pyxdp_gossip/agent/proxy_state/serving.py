# SPDX-License-Identifier: BSD-2-Clause
"""Gathers this host's facts, runs the policy when they change, and passes on its decision."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from itertools import filterfalse

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.announce import policy
from pyxdp_gossip.agent.announce.debounce import Debouncer
from pyxdp_gossip.agent.announce.facts import Facts, Peer, ServiceFacts
from pyxdp_gossip.agent.announce.silence import SilenceTimer
from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.dataplane.checks.faults import no_listener
from pyxdp_gossip.agent.network.network import Network
from pyxdp_gossip.agent.problems import Faults
from pyxdp_gossip.agent.proxy_state.addresses import AddressCheck
from pyxdp_gossip.agent.proxy_state.announcing import Announcing
from pyxdp_gossip.agent.proxy_state.bindings import bound_elsewhere
from pyxdp_gossip.agent.proxy_state.evidence import Evidence
from pyxdp_gossip.agent.proxy_state.listeners import Servers
from pyxdp_gossip.agent.proxy_state.peer_reports import peer_of
from pyxdp_gossip.agent.proxy_state.readiness import Readiness
from pyxdp_gossip.api.status import RouteStatus
from pyxdp_gossip.errors import abbreviate_list
from pyxdp_gossip.gossip import GossipCore
from pyxdp_gossip.gossip.events import ServingUpdated
from pyxdp_gossip.gossip.wire.messages import ServingReport
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S


class Serving:
    """Keeps `decision` up to date. Times are in ns of CLOCK_MONOTONIC.

    Attributes:
        decision: the policy's result. It is replaced as a whole, so any thread may read it.
        evidence: describes each service, by slot.
        observed: the inputs of `evidence`, so that other parts can detect their changes.
        is_synced, is_draining, is_stopping: inputs for the next `update`, like the two below.
        drain_request: the number of the pending request for a drain, or 0.
        without_backend: the services that have no ready backend, whatever their checks found.
        bound_elsewhere: the services whose listeners do not get forwarded packets.

    Raises:
        HostError: the routing table of [announce] cannot be read.
    """

    def __init__(
        self,
        context: AgentContext,
        core: GossipCore,
        network: Network,
        servers: Servers,
        now: int,
    ) -> None:
        config, dataplane, vrf = context.config, context.dataplane, network.gossip.vrf
        self._context = context
        self._core = core
        self._network = network
        self.is_synced = self.is_draining = self.is_stopping = False
        self.drain_request = 0
        self.without_backend: frozenset[Service] = frozenset()
        self.addresses = AddressCheck(
            config.host, dataplane.settings.address, vrf, dataplane.gone_vips
        )
        self.servers = servers
        self.readiness = Readiness(config.gossip.group is None, now)
        self.evidence: Mapping[int, Evidence] = {}
        self.decision = policy.Decision()
        self.observed: object = None
        self._services: tuple[ServiceFacts, ...] = ()
        self._unexplained: frozenset[Address] = frozenset()
        self._missing_vips: frozenset[Address] = frozenset()
        self._facts = self._lasting = Facts(config.host.id)
        self._debouncer = Debouncer()
        self._inputs: object = None
        self._silences = SilenceTimer()
        self.bound_elsewhere = bound_elsewhere(dataplane)
        self._unusable: frozenset[Address] = frozenset()
        self._unusable_inputs: object = None
        # `Announcing` starts a thread, so it is created after everything else that can fail.
        self.announcing = Announcing(config, vrf, context.log)
        self.readiness.was_announced = any(
            route.metric for route in self.announcing.routes.values()
        )

    def close(self) -> None:
        """Ends the proxy's health checks. The announced routes stay."""
        self.announcing.close(is_draining=self.is_draining)

    @property
    def has_joined(self) -> bool:
        """Whether this host is ready, or will be ready as soon as its proxy is."""
        facts = self._facts
        return facts.is_synced and not facts.waits_for and not facts.is_draining

    # ---- the decision ----

    def update(self, now: int, *, is_urgent: bool = False) -> None:
        """Decides again if an input has changed. `is_urgent` reads the listeners early."""
        self.announcing.check_thread()
        self._observe_services(now, is_urgent=is_urgent or self._debouncer.is_waiting)
        if self.is_synced and not self.readiness.has_joined:
            is_up = self._network.underlay.is_up
            expect = self._context.config.gossip.expect
            self.readiness.update(now, is_up=is_up, others=self._count_peers(), expect=expect)
        facts = Facts(
            self._context.config.host.id,
            self._services,
            self.announcing.if_all_fail,
            is_synced=self.is_synced,
            waits_for=self.readiness.waits_for,
            missing=self.addresses.missing or self.announcing.missing,
            is_draining=self.is_draining,
            wants_drain=bool(self.drain_request),
            is_stopping=self.is_stopping,
        )
        before = replace(self.decision, routes=self.announcing.routes)
        lasting = self._debouncer.lasting(facts, before, now, partial(self._observed_at, now))
        is_unchanged = (facts, lasting) == (self._facts, self._lasting)
        if is_unchanged and self.decision.is_ready and not self._missing_vips:
            self._silences.reset()
            return  # The peers have no effect on a ready host, so their reports are not read.
        peers = self._silences.mark_awaited(self._peers(), now) if self.is_synced else []
        if (facts, lasting, peers) != self._inputs:
            self._inputs = facts, lasting, peers
            self._apply(policy.decide(lasting, peers, before, facts), now)
            # A thread that sees `has_joined` must also see the decision.
            self._facts, self._lasting = facts, lasting

    def _observed_at(self, now: int, slot: int | None) -> int:
        """Returns when the oldest fact about a service, or else the host, was last confirmed."""
        routes_at = self.addresses.diversions.known_at(now) if self._missing_vips else now
        return min(self.servers.read_at(slot), self.addresses.known_at(now), routes_at)

    def drain_verdict(self) -> policy.DrainVerdict:
        """Returns whether this host may drain, by the facts of the last `update`."""
        return policy.decide_drain(self._facts, self._peers())

    def _peers(self) -> list[Peer]:
        members = self._core.members()
        return [peer_of(member, self.drain_request) for member in members if member.state.active]

    def _count_peers(self) -> int:
        return sum(state.active for state in self._network.peers.states.values())

    def _apply(self, decision: policy.Decision, now: int) -> None:
        before, self.decision, log = self.decision, decision, self._context.log
        self.announcing.set_routes(decision.routes)
        if report := decision.report:
            flags = report.is_available, report.is_ready, report.is_draining
            section = ServingReport(report.states, *flags, request=self.drain_request)
            self._core.handle_event(ServingUpdated(section), now)
        if not self.is_synced or decision.waits_for == before.waits_for:
            return
        if decision.is_ready:
            log.info("ready", others=self._count_peers())
        else:
            (log.info if self.is_draining else log.warning)(
                "not ready", waits_for=decision.waits_for
            )

    # ---- the services ----

    def _observe_services(self, now: int, *, is_urgent: bool) -> None:
        announcing, slots = self.announcing, self._context.slots
        results = announcing.results
        observed = (
            self.servers.poll(now, is_urgent=is_urgent),
            self.addresses.local,
            self.without_backend,
            announcing.services,
            results,
        )
        if has_changed := observed != self.observed:
            self.observed = observed
            self.evidence = {slot: self._evidence_of(slot, each) for each, slot in slots.items()}
            self._unexplained = self._find_unexplained()
        missing_vips = self.addresses.diversions.undiverted(self._unexplained, now)
        if not has_changed and missing_vips == self._missing_vips:
            return
        self._missing_vips = missing_vips
        self._services = tuple(
            ServiceFacts(
                slots.get(service),
                service.vip,
                self._accepts(service),
                results.get(service),
                lacks_vip=service.vip in missing_vips,
            )
            for service in (slots if announcing.services is None else announcing.services)
        )

    def _find_unexplained(self) -> frozenset[Address]:
        """Returns the announced VIPs that no address, NAT rule or check shows to be delivered."""
        local = self.addresses.local
        services = [each for each in self.announcing.services or () if each.vip not in local]
        reachable = {service.vip for service in services if self._may_be_translated(service)}
        return frozenset(service.vip for service in services) - reachable

    def _may_be_translated(self, service: Service) -> bool:
        slot = self._context.slots.get(service)
        if slot is None or service in self.without_backend:
            return True
        return not self.evidence[slot].needs_listener or self._accepts(service)

    def _evidence_of(self, slot: int, service: Service) -> Evidence:
        result, has_vip = self.announcing.results.get(service), self.addresses.is_local(service.vip)
        passes_check = result.has_passed if result else None
        return Evidence(
            self.servers.server_of(slot, service, has_vip),
            passes_check=service not in self.without_backend and passes_check,
            has_check=result is not None,
            has_vip=has_vip,
            was_read=self.servers.was_read(service),
        )

    def _accepts(self, service: Service) -> bool:
        """Returns False if the service's new connections are known to be refused."""
        result, slot = self.announcing.results.get(service), self._context.slots.get(service)
        if service in self.without_backend:
            return False
        if slot is None:
            return not (result and result.is_refused)
        target = self.announcing.target(service)
        is_direct = target is not None and service == Service(target.address, target.port, "tcp")
        return self.evidence[slot].accepts(result, is_direct=is_direct)

    # ---- the sessions that this host cannot serve ----

    def check_bindings(self) -> None:
        """Updates `bound_elsewhere`."""
        self.bound_elsewhere = bound_elsewhere(self._context.dataplane, self.bound_elsewhere)

    def unusable_vips(self, now: int) -> frozenset[Address]:
        """Returns the VIPs whose sessions this host can no longer serve, as they are not local.

        A VIP may be missing for half of the grace period, because a network manager that restarts
        removes the addresses for a moment. The other half is left for resetting the clients.
        """
        gone = self.addresses.gone_before(
            now - self._context.config.dataplane.silence_s * NS_PER_S // 2
        )
        inputs = gone, set(self.servers.behind_nat if gone else ())
        if inputs != self._unusable_inputs:
            self.servers.poll(now, is_urgent=True)
            self._unusable = frozenset(filterfalse(self.servers.is_translated, gone))
            self._unusable_inputs = inputs
        return self._unusable

    def failing_udp(self) -> frozenset[Service]:
        """Returns the UDP services whose forwarded datagrams would get no reply here."""
        down = (service for service, result in self.announcing.results.items() if result.is_down)
        return frozenset(
            service for service in (*down, *self.bound_elsewhere) if service.protocol == "udp"
        )

    # ---- reports ----

    def is_in_maintenance(self, service: Service) -> bool:
        """Returns whether a failing check may only mean that a drained proxy was stopped."""
        target = self.announcing.target(service)
        return self.is_draining and target is not None and target.address == service.vip

    def _without_listener(self, now: int) -> list[Service]:
        """Returns the services whose missing server is a problem.

        A port with `check = "none"` beside a working proxy is another program's, such as an
        exporter's, whose failure must not raise the proxy's alert.
        """
        if not (missing := [each for each in self.servers.missing() if self._is_missed(each, now)]):
            return []
        slots, configured = self._context.slots, self._context.config.services
        unchecked = {service for service in configured if service.check == "none"}
        accepting = {service.slot for service in self._services if service.accepts}
        working = {each.vip for each in slots.keys() - unchecked if slots[each] in accepting}
        ports = {(each.protocol, each.port) for each in unchecked if each.vip in working}
        harmless = {each for each in unchecked if (each.protocol, each.port) in ports}
        return [service for service in missing if service not in harmless]

    def _is_missed(self, service: Service, now: int) -> bool:
        """Returns whether no check disproves or already reports that a server is missing."""
        result, slot = self.announcing.results.get(service), self._context.slots.get(service)
        if slot not in self.evidence or (result and result.has_passed and self._accepts(service)):
            return False
        if service in self._context.dataplane.forwarded:  # A program's forwarder serves it.
            return False
        if not self.announcing.is_enabled:  # A service's NAT rule may go with its last backend.
            return service not in self.without_backend or self.servers.had_server(service)
        if self.is_draining or (result and not result.has_passed):
            return False
        if self.servers.had_server(service):
            return True
        # Before its first client, a proxy behind TPROXY shows only in its policy rule.
        candidates = {service.vip} if result and service.vip in self.addresses.local else set()
        return bool(self.addresses.diversions.undiverted(candidates, now))

    def problems(self, now: int) -> Faults:
        """Returns the current faults, by problem code."""
        found, routes = self.announcing.problems(now), self.decision.routes
        down = (service for service, result in self.announcing.results.items() if result.is_down)
        unexpected = {service.vip for service in down if not self.is_in_maintenance(service)}
        if vips := [vip for vip, route in routes.items() if route.is_failing and vip in unexpected]:
            first = routes[vips[0]]
            kind = (
                problems.PROXY_DOWN_LAST_RESORT if first.metric else problems.PROXY_DOWN_WITHDRAWN
            )
            found |= kind.faults(vips=abbreviate_list(vips), reason=first.reason)
        # `AddressCheck` reports the VIPs that were local before.
        lacking = {service.vip for service in self._lasting.services if service.lacks_vip}
        if absent := [vip for vip in lacking if self.addresses.is_local(vip) is None]:
            found |= problems.VIP_MISSING.faults(vips=abbreviate_list(sorted(absent, key=int)))
        if unserved := self._without_listener(now):
            found[problems.NO_LISTENER.code] = no_listener(unserved)
        if self.decision.lacks_ready_host:
            found |= problems.NO_READY_HOST.faults(reason=self.decision.waits_for)
        return found

    def announced(self) -> list[RouteStatus]:
        """Returns the state of each VIP, as JSON values."""
        return [
            {"vip": str(vip), "metric": route.metric, "reason": route.reason}
            for vip, route in self.decision.routes.items()
        ]
