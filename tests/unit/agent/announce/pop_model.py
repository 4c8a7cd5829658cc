# SPDX-License-Identifier: BSD-2-Clause
"""Runs the announce policy on each host of a POP, and states what the hosts owe the router."""

from dataclasses import replace
from functools import cache
from ipaddress import ip_address
from itertools import product
from typing import NamedTuple

from pyxdp_gossip.agent.announce import policy
from pyxdp_gossip.agent.announce.facts import CheckResult, Facts, Peer, ServiceFacts

VIPS = ip_address("198.51.100.1"), ip_address("198.51.100.2")
PROXIES = SERVES, FAILS, STOPPED = "serves", "fails its check", "stopped"
ABSENT = "is not configured"
UP, DOWN = CheckResult(True, True, ""), CheckResult(False, False, "it fails")


class State(NamedTuple):
    proxies: tuple[str, ...]  # There is one for each VIP.
    is_drained: bool = False

    def steps(self):
        """Yields the states that differ from this one by a drain, or by one or both proxies."""
        yield self._replace(is_drained=not self.is_drained)
        for proxy, other in product(PROXIES, repeat=2):
            if proxy == other or proxy == self.proxies[0] or other == self.proxies[1]:
                yield self._replace(proxies=(proxy, other))


STATES = [State(*values) for values in product(product(PROXIES, repeat=2), (False, True))]


@cache
def facts_of(host, state, if_all_fail="stay"):
    services = tuple(
        ServiceFacts(slot, VIPS[slot], proxy != STOPPED, UP if proxy == SERVES else DOWN)
        for slot, proxy in enumerate(state.proxies)
        if proxy != ABSENT
    )
    return Facts(host, services, if_all_fail, is_synced=True, is_draining=state.is_drained)


class Host(NamedTuple):
    """A host. Its routes, ready file, label and last report outlast a killed agent.

    While `is_heard` is false, its agent runs, but its peers keep its earlier report.
    """

    facts: Facts
    decision: policy.Decision = policy.Decision()
    has_file: bool = False
    has_label: bool = False
    report: object = None
    is_running: bool = True
    is_heard: bool = True

    def metric(self, slot):
        return self.decision.routes.get(VIPS[slot], policy.Route()).metric

    def service(self, slot):
        return next((service for service in self.facts.services if service.slot == slot), None)

    def accepts(self, slot):
        return bool(self.service(slot) and self.service(slot).accepts)

    def passes(self, slot):
        return self.accepts(slot) and not self.service(slot).is_down


def peers_of(pop, host):
    return [
        Peer(peer.facts.host, peer.report, peer.is_running and peer.is_heard)
        for peer in pop
        if peer is not host
    ]


def changed(pop, number, **changes):
    return [host._replace(**changes) if n == number else host for n, host in enumerate(pop)]


def is_present(marker, was_present):
    return was_present if marker is policy.Marker.UNCHANGED else marker is policy.Marker.PRESENT


def step(pop, decide=policy.decide):
    """Lets all running agents decide at once, on the reports from before this step."""

    def apply(host):
        made = decide(host.facts, peers_of(pop, host), host.decision)
        has_file = is_present(made.ready_file, host.has_file)
        has_label = is_present(made.label, host.has_label)
        report = made.report if made.report and host.is_heard else host.report
        return host._replace(decision=made, has_file=has_file, has_label=has_label, report=report)

    return [apply(host) if host.is_running else host for host in pop]


def settle(pop, decide=policy.decide):
    """Runs one step with late reports, and one after they have arrived."""
    return step(step(pop, decide), decide)


def start(states, if_all_fail="stay", decide=policy.decide):
    """Returns a POP that was healthy, and whose hosts then entered these states at once."""
    healthy = State((SERVES, SERVES))
    pop = step([Host(facts_of(n, healthy, if_all_fail)) for n in range(len(states))], decide)
    pop = [host._replace(facts=facts_of(n, states[n], if_all_fail)) for n, host in enumerate(pop)]
    return settle(pop, decide)


def stop(pop, number, routes_at_exit=policy.routes_at_exit):
    """Ends an agent as `systemctl stop` does, which removes its ready file."""
    host = pop[number]
    routes = routes_at_exit(host.decision.routes, is_draining=host.facts.is_draining)
    decision = replace(host.decision, routes=routes)
    return changed(pop, number, decision=decision, has_file=False, is_running=False)


def restart(pop, numbers):
    """Yields the POP while new agents join, wait for their first checks, and have the results."""
    settled = {n: pop[n].facts for n in numbers}
    for n in numbers:
        routes = {vip: policy.Route(route.metric) for vip, route in pop[n].decision.routes.items()}
        pop = changed(pop, n, decision=policy.Decision(routes), is_running=True)
    for is_synced, is_checked in (False, False), (True, False), (True, True):
        for n, facts in settled.items():
            unchecked = tuple(replace(service, check=CheckResult()) for service in facts.services)
            services = facts.services if is_checked else unchecked
            pop = changed(pop, n, facts=replace(facts, is_synced=is_synced, services=services))
        yield (pop := settle(pop))


def violations(pop):
    """Yields the name of each broken rule. A host without an agent can only keep what it has."""
    for slot in range(len(VIPS)):
        # With "withdraw", a VIP is owed a route only by the hosts that pass its check.
        owing = [
            host
            for host in pop
            if host.is_running
            and host.accepts(slot)
            and (host.facts.if_all_fail == "stay" or host.passes(slot))
        ]
        routed = [host for host in pop if host.metric(slot) and not _is_abandoned(host, slot)]
        best = min((host.metric(slot) for host in routed), default=None)
        if owing and not any(host.accepts(slot) for host in routed if host.metric(slot) == best):
            yield "no route to a proxy"
        # A router may ignore the MED, and then ranks the metrics 200 and 300 alike.
        refusing = [host for host in routed if host.is_running and not host.accepts(slot)]
        if refusing and any(host.accepts(slot) and host.is_heard for host in routed):
            yield "route to a stopped proxy"
        # The one ready file need not stay for a failing VIP that the ready hosts do not have.
        if any(host.decision.is_ready and not host.service(slot) for host in pop):
            owing = [host for host in owing if host.passes(slot)]
        if any(host.facts.if_all_fail == "stay" and not host.facts.is_draining for host in owing):
            if not any(host.has_file and host.accepts(slot) for host in pop):
                yield "no ready file at a proxy"
            if not any(host.has_label and host.accepts(slot) for host in pop):
                yield "no label at a proxy"
    for host in (host for host in pop if host.is_running):
        if host.facts.is_draining and (host.has_file or host.has_label):
            yield "drained host is ready"
        heard = [peer for peer in pop if peer is host or (peer.is_running and peer.is_heard)]
        has_ready_host = any(peer.decision.is_ready for peer in heard)
        if host.decision.lacks_ready_host == has_ready_host:
            yield "wrong report on ready hosts"
        if host.has_file and has_ready_host and not any(map(host.passes, range(len(VIPS)))):
            yield "broken host is ready"
        for service in host.facts.services:
            if not service.accepts and not host.decision.routes[service.vip].is_failing:
                yield "dead server is not reported"


def _is_abandoned(host, slot):
    """Returns whether a proxy has stopped without an agent or a drain, which no peer can mend."""
    return not (host.is_running or host.facts.is_draining or host.accepts(slot))
