# SPDX-License-Identifier: BSD-2-Clause
"""Decides how this host attracts clients, and whether it may drain. This module does no I/O.

Every host runs this code alone, and together they must leave the router a way to each VIP. Suppose
that a shared backend makes the health URL fail on hosts 1 and 2, and host 3's proxy is stopped.
Hosts 1 and 2 keep their routes and ready files, because no peer does better. Host 3 withdraws.

**A host withdraws only in favour of a better peer.** For one service, passing the check is better
than failing it, which is better than refusing connections. A peer is better if it is so for one
service, and worse for none. Between equals, the one that is not draining is better. This is a
strict partial order, so some host has no better peer, and stays. A route compares the services of
its VIP, and the ready file compares all services.

A host reports a fault at once, but withdraws only after it has lasted (debounce.py). So if a fault
begins everywhere, the reports arrive before any host acts. A host that has withdrawn does not
return for a peer's first failed check, because its route would flap.

**A silent peer's report withdraws no host that accepts connections.** That peer may have lost its
proxy or its ready file since. If only the gossip has failed, it may even have withdrawn in favour
of this host's own outdated report.

**A peer's short silence brings no withdrawn host back.** A restart or a stall leaves that peer
announced. An agent that does remove its ready file or routes reports itself as draining before it
exits, so that no host waits for it.

**A missing VIP counts as a failed check only if a peer accepts that VIP's connections.** If no host
appears to have it, they may all receive it in a way that the agent cannot see, and nothing changes.
That peer's departure does not end the failure, because `leave` keeps its route.

**A drain relies only on peers that have seen its request.** The host first reports that it wants to
drain, and then counts the peers whose reply shows that they neither drain nor want to. Of two hosts
that ask at once, at least one therefore sees the other's request, however late the datagrams are.
If each needs the other, the one with the higher id is refused, and the other then proceeds.
Every service counts for a drain, also one with `check = "none"`.

tests/unit/agent/announce/test_whole_pop.py checks these rules for all states of small POPs, and
test_sequences.py beside it for sequences of events.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.announce.facts import (
    CheckResult,
    Facts,
    Peer,
    ServiceFacts,
    ServiceState,
    ServingFacts,
)
from pyxdp_gossip.agent.announce.report_table import Candidate, ReportTable

READY: Final = 100
"""The metric of a VIP's route in normal operation."""
DRAINING: Final = 200
"""The metric for graceful shutdown (RFC 8326).

The routing daemon's filter adds the GRACEFUL_SHUTDOWN community to any route whose metric is
above READY.
"""
LAST_RESORT: Final = 300
"""The metric of a VIP whose health check fails, and for which no peer is better."""
UNCHECKED: Final = 400
"""The metric that a drained agent leaves behind. Its proxy is about to stop, unnoticed."""

JOINING: Final = "the other hosts' sessions"
NO_VIP: Final = "the VIP is not an address of this host"
# Only a check withdraws a route, so the states from this one upwards rank alike.
PASSING: Final = ServiceState.NO_LISTENER

Vip = Sequence[ServiceFacts]
"""The services of one VIP."""


class Marker(Enum):
    """What becomes of the ready file, or of the ready label. Both may outlast an agent."""

    PRESENT = True
    ABSENT = False
    UNCHANGED = None


@dataclass(frozen=True, slots=True)
class Route:
    """How one VIP is announced.

    Attributes:
        metric: The metric of the VIP's route, or None if the VIP has no route.
        reason: Why the metric is not READY, or "".
        is_failing: Whether the VIP's health check fails.
    """

    metric: int | None = None
    reason: str = ""
    is_failing: bool = False

    @property
    def is_healthy(self) -> bool:
        """Whether the route was made for a proxy that passed its checks."""
        return self.metric in (READY, DRAINING)


@dataclass(frozen=True, slots=True)
class Decision:
    """The state that the rest of the agent applies.

    Attributes:
        routes: The route of each VIP. It is empty without [announce].
        waits_for: Why this host is not ready, or "".
        ready_file: Whether the ready file should exist.
        label: Whether a Kubernetes node should have the ready label.
        report: The report for the peers, or None while that of the previous agent still holds.
        is_confirmed: Whether the host is ready, and has passed the last checks of [announce].
        lacks_ready_host: Whether neither this host nor a peer with a running agent is ready.
    """

    routes: Mapping[Address, Route] = field(default_factory=dict)
    waits_for: str = JOINING
    ready_file: Marker = Marker.UNCHANGED
    label: Marker = Marker.UNCHANGED
    report: ServingFacts | None = None
    is_confirmed: bool = False
    lacks_ready_host: bool = False

    @property
    def is_ready(self) -> bool:
        """Whether the host has joined, is not draining, and passes the checks of [announce]."""
        return not self.waits_for


@dataclass(frozen=True, slots=True)
class DrainVerdict:
    """Whether a drain may begin.

    Attributes:
        takers: The peers that accept new sessions.
        only_here: The slots of the services that none of them serves as well as this host does.
        may_change: Whether a peer has yet to reply, or to settle its own request.
    """

    takers: tuple[int, ...]
    only_here: frozenset[int]
    may_change: bool

    @property
    def is_allowed(self) -> bool:
        return bool(self.takers) and not self.only_here


@dataclass(frozen=True, slots=True)
class _Rivals:
    """The reports of the available peers, to which this host may leave its clients.

    Attributes:
        current: The reports as they are. They decide whether this host withdraws.
        steady: The same without first failures and short silences. They decide whether it returns.
        awaits_report: Whether a peer that may be restarting has not reported yet.
    """

    current: ReportTable
    steady: ReportTable
    awaits_report: bool

    @classmethod
    def among(cls, peers: Collection[Peer]) -> _Rivals:
        # In a large POP, most reports are equal.
        available = {(p.report, p.is_running) for p in peers if p.report and p.report.is_available}
        awaited = {peer.report for peer in peers if peer.is_awaited}
        steady = (
            (_without_first_failures(report), is_running or report in awaited)
            for report, is_running in available
        )
        return cls(ReportTable(available), ReportTable(steady), awaits_report=None in awaited)

    def table(self, *, is_announced: bool) -> ReportTable:
        return self.current if is_announced else self.steady


def decide(
    facts: Facts, peers: Collection[Peer], before: Decision, observed: Facts | None = None
) -> Decision:
    """Returns this host's routes, ready file, label and report.

    Args:
        facts: The facts on which this host acts, from `Debouncer`.
        peers: The other hosts. They have no effect on a host that is ready and has its VIPs.
        before: The previous decision. At the start, it has the routes that an earlier agent left.
        observed: The same facts with their recent faults, for the report.
    """
    rivals = _Rivals.among(peers)
    facts = _with_missing_vips(facts, rivals, before)
    vips = _announced_vips(facts)
    routes = {
        address: _route(facts, vip, rivals, before.routes.get(address, Route()))
        for address, vip in vips.items()
    }
    waits_for = _waits_for(facts, vips, routes, was_ready=before.is_ready)
    is_ready = not waits_for
    ready_file = _ready_file(facts, vips.values(), rivals, before.ready_file, is_ready=is_ready)
    report = _report(facts, observed, routes, is_ready=is_ready)
    is_out = _has_joined(facts) and not is_ready and ready_file is not Marker.UNCHANGED
    return Decision(
        routes,
        waits_for,
        ready_file,
        label=_label(facts, ready_file),
        report=report if facts.is_synced or facts.wants_drain else None,
        is_confirmed=is_ready and _passes_all(report, vips.values()),
        lacks_ready_host=is_out and _are_all_unready(peers),
    )


def routes_at_exit(
    routes: Mapping[Address, Route], *, is_draining: bool
) -> Mapping[Address, Route]:
    """Returns the routes that stay while no agent runs."""
    unchecked = Route(UNCHECKED, "this host is draining, and its agent has stopped")
    return {vip: unchecked if is_draining and old.metric else old for vip, old in routes.items()}


def decide_drain(facts: Facts, peers: Collection[Peer]) -> DrainVerdict:
    """Returns whether the peers can replace this host."""
    staying: dict[int, ServingFacts] = {}
    may_change = False
    for peer in (peer for peer in peers if peer.is_running):
        if peer.report is None or not peer.is_current:
            may_change = True
        elif peer.report.wants_drain and facts.wants_drain:
            may_change |= peer.host > facts.host
        elif peer.report.is_available and not peer.report.is_draining:
            staying[peer.host] = peer.report
    takers = _taking_clients(staying, facts)
    table, only_here = ReportTable((report, True) for report in takers.values()), set()
    for service in facts.services:
        ours, theirs = service.state(is_failing=service.has_failed), table.states(service)
        is_replaced = ours in theirs or ServiceState.SERVING in theirs
        if service.accepts and service.slot is not None and not is_replaced:
            only_here.add(service.slot)
    return DrainVerdict(tuple(takers), frozenset(only_here), may_change)


def _taking_clients(reports: dict[int, ServingFacts], facts: Facts) -> dict[int, ServingFacts]:
    """Returns the peers on which a drain may rely. One that fails all checks may be hanging."""
    if not (unready := [(report, True) for report in reports.values() if not report.is_ready]):
        return reports
    alive = ReportTable(unready).serving_any(service for service in facts.services if service.check)
    return {host: report for host, report in reports.items() if report.is_ready or report in alive}


def _with_missing_vips(facts: Facts, rivals: _Rivals, before: Decision) -> Facts:
    """Overrides the checks of the VIPs that this host lacks, and that a peer has or may have."""
    checks: dict[Address, CheckResult] = {}
    for service in (service for service in facts.services if service.lacks_vip):
        states, route = set(rivals.current.states(service)), before.routes.get(service.vip, Route())
        peer_has_it = any(ServiceState(state).accepts for state in states)
        peer_had_it = route.is_failing and route.reason.startswith(NO_VIP)
        if peer_has_it or (peer_had_it and ServiceState.NO_LISTENER not in states):
            checks[service.vip] = CheckResult(has_passed=False, is_up=False, failure=NO_VIP)
        elif rivals.awaits_report and not service.is_down:
            checks.setdefault(service.vip, CheckResult(failure=NO_VIP))
    services = (
        replace(service, check=checks[service.vip]) if service.vip in checks else service
        for service in facts.services
    )
    return replace(facts, services=tuple(services)) if checks else facts


def _with_refusals_of(observed: Facts, facts: Facts) -> Facts:
    services = (
        service if service.accepts == seen.accepts else replace(service, accepts=seen.accepts)
        for service, seen in zip(facts.services, observed.services, strict=True)
    )
    return replace(facts, services=tuple(services))


def _without_first_failures(report: ServingFacts) -> ServingFacts:
    """Returns a report without the failures that have not yet ended its host's readiness."""
    failing, serving = bytes([ServiceState.FAILING]), bytes([ServiceState.SERVING])
    return (
        replace(report, states=report.states.replace(failing, serving))
        if report.is_ready
        else report
    )


def _announced_vips(facts: Facts) -> Mapping[Address, Vip]:
    """Groups the services by VIP. Without [announce], no VIP has a route."""
    vips: dict[Address, list[ServiceFacts]] = {}
    for service in facts.services if facts.if_all_fail else ():
        vips.setdefault(service.vip, []).append(service)
    return vips


def _route(facts: Facts, vip: Vip, rivals: _Rivals, before: Route) -> Route:
    is_up, failure = _health(vip)
    if facts.is_synced and facts.waits_for:
        return Route(None, f"this host is waiting for {facts.waits_for}")
    if not facts.is_synced or is_up is None:
        # Neither a restart nor a reload is a reason to change a route.
        if facts.is_draining and before.is_healthy:
            return Route(DRAINING, "this host is draining")
        return Route(before.metric, failure if facts.is_synced else "this host is joining the POP")
    if is_up and facts.is_draining:
        return Route(DRAINING, "this host is draining")
    if is_up:
        # The end of a drain attracts no clients to a proxy that has just begun to fail.
        is_suspect = before.metric == DRAINING and any(service.has_failed for service in vip)
        return Route(DRAINING, "its last health check failed") if is_suspect else Route(READY)
    candidates = rivals.table(is_announced=bool(before.metric))
    if (
        facts.if_all_fail == "withdraw"
        or (facts.is_draining and not _accepts(vip))
        or any(_is_better(peer, facts, [vip]) for peer in candidates.distinct(vip))
    ):
        return Route(None, failure, is_failing=True)
    return Route(LAST_RESORT, f"{failure}; no other host is ready to replace it", is_failing=True)


def _waits_for(
    facts: Facts, vips: Mapping[Address, Vip], routes: Mapping[Address, Route], *, was_ready: bool
) -> str:
    if facts.is_draining:
        return "the end of its drain"
    if not facts.is_synced:
        return JOINING
    if facts.waits_for or facts.missing:
        return facts.waits_for or facts.missing
    for address, route in routes.items():
        # A ready host does not wait for a new VIP's first checks, because all hosts reload at once.
        if route.is_failing or not (route.is_healthy or was_ready):
            failure = _health(vips[address])[1]
            return f"its VIP {address}" if failure == NO_VIP else f"its proxy ({failure})"
    return ""


def _ready_file(
    facts: Facts, vips: Collection[Vip], rivals: _Rivals, before: Marker, *, is_ready: bool
) -> Marker:
    candidates = rivals.table(is_announced=before is Marker.PRESENT)
    wanted = Marker.PRESENT if is_ready else _ready_file_while_unready(facts, vips, candidates)
    is_impaired = not is_ready or any(service.lacks_vip for service in facts.services)
    if wanted is Marker.PRESENT and is_impaired and rivals.awaits_report:
        # The peer that replaced this host may have restarted at the same time as this agent.
        return before
    return wanted


def _ready_file_while_unready(
    facts: Facts, vips: Collection[Vip], candidates: ReportTable
) -> Marker:
    if facts.is_draining or facts.missing or (facts.is_synced and facts.waits_for):
        return Marker.ABSENT
    if not facts.is_synced or not any(service.is_down for service in facts.services):
        return Marker.UNCHANGED
    if facts.if_all_fail == "withdraw" or not any(map(_accepts, vips)):
        return Marker.ABSENT
    up = (service for vip in vips for service in vip if not service.is_down)
    is_replaced = any(
        _is_better((report, is_running), facts, _worth_keeping(vips, report))
        for report, is_running in candidates.with_all(up, PASSING)
        if is_running and not report.is_draining
    )
    return Marker.ABSENT if is_replaced else Marker.PRESENT


def _label(facts: Facts, ready_file: Marker) -> Marker:
    """The label stands for all Services of a node, so no failure of one of them removes it."""
    if facts.is_draining:
        return Marker.ABSENT
    return Marker.PRESENT if ready_file is Marker.PRESENT else Marker.UNCHANGED


def _worth_keeping(vips: Collection[Vip], report: ServingFacts) -> Collection[Vip]:
    """Leaves out the services that are down here, and that a ready peer does not have.

    Otherwise a broken host that is the first to get a new VIP would keep the clients of all VIPs.
    A ready peer has its ready file, so it cannot give way to this host in turn.
    """
    if not report.is_ready:
        return vips
    lacks = ServiceState.REFUSING
    return [
        [service for service in vip if not service.is_down or report.state(service.slot) != lacks]
        for vip in vips
    ]


def _is_better(candidate: Candidate, facts: Facts, vips: Collection[Vip]) -> bool:
    """Returns whether this host may leave these VIPs to a peer."""
    report, is_running = candidate
    if not is_running and any(service.accepts for vip in vips for service in vip):
        return False
    ranks = {
        (
            min(service.state(is_failing=service.is_down), PASSING),
            min(report.state(service.slot), PASSING),
        )
        for vip in vips
        for service in vip
    }
    if any(theirs < ours for ours, theirs in ranks):
        return False
    served = [vip for vip in vips if _accepts(vip)]
    if not all(any(report.state(service.slot).accepts for service in vip) for vip in served):
        return False
    if report.is_draining:  # Its proxy is about to stop, so it only replaces one that has stopped.
        return any(theirs > ours == ServiceState.REFUSING for ours, theirs in ranks)
    return facts.is_draining or any(theirs > ours for ours, theirs in ranks)


def _accepts(vip: Vip) -> bool:
    """Returns whether a VIP has a server here. Beside checked services, the others do not count."""
    return any(counted.accepts for counted in [service for service in vip if service.check] or vip)


def _health(vip: Vip) -> tuple[bool | None, str]:
    """Returns whether all of a VIP's services are up, and the reason of the first that is not.

    The first value is None if no service is down, but the health of one is still unknown.
    """
    for verdict in (False, None):
        for service in vip:
            if service.check and service.check.is_up is verdict:
                return verdict, service.check.failure
    return True, ""


def _has_joined(facts: Facts) -> bool:
    return facts.is_synced and not facts.waits_for


def _passes_all(report: ServingFacts, vips: Collection[Vip]) -> bool:
    return all(report.state(service.slot) >= PASSING for vip in vips for service in vip)


def _are_all_unready(peers: Collection[Peer]) -> bool:
    """Returns whether each peer with a running agent has reported that it is not ready."""
    return all(peer.report and not peer.report.is_ready for peer in peers if peer.is_running)


def _report(
    facts: Facts, observed: Facts | None, routes: Mapping[Address, Route], *, is_ready: bool
) -> ServingFacts:
    facts = _with_refusals_of(observed, facts) if observed else facts
    states = {
        service.slot: _reported_state(service, routes.get(service.vip))
        for service in facts.services
    }
    slots = range(1 + max((slot for slot in states if slot is not None), default=-1))
    return ServingFacts(
        bytes(states.get(slot, ServiceState.REFUSING) for slot in slots),
        is_available=_has_joined(facts) and not facts.missing,
        is_ready=is_ready and not facts.is_stopping,
        is_draining=facts.is_draining or facts.is_stopping,
        wants_drain=facts.wants_drain,
    )


def _reported_state(service: ServiceFacts, route: Route | None) -> ServiceState:
    """Returns a state that is never better than the one on which this host acts."""
    check = service.check
    if route and route.metric is None and not route.is_failing:
        return ServiceState.REFUSING  # The VIP is not announced yet.
    if check is None:
        return service.state(is_failing=False)
    if route is None:
        return service.state(is_failing=not check.has_passed)
    is_up = route.is_healthy if check.is_up is None else check.is_up
    return service.state(is_failing=service.has_failed or not is_up)
