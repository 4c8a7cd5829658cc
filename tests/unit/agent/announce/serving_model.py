# SPDX-License-Identifier: BSD-2-Clause
"""Runs the real `Serving` of each host of a POP, on modelled kernels and a modelled clock."""

from collections import Counter
from contextlib import suppress
from ipaddress import ip_address, ip_network
from types import SimpleNamespace
from unittest.mock import Mock

from pyxdp_gossip.agent.announce.facts import Peer
from pyxdp_gossip.agent.announce.policy import Marker, Route
from pyxdp_gossip.agent.proxy_state import diversions, serving
from pyxdp_gossip.agent.proxy_state import listeners as servers
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.linux import cpu_budget, netlink
from pyxdp_gossip.linux.netlink.dnat_match import DnatMatch
from pyxdp_gossip.linux.netlink.nat_rules import DnatScope
from pyxdp_gossip.session import Service
from tests.unit.agent.announce.pop_model import UP, VIPS

VIP, UNDERLAY = VIPS[0], ip_address("10.8.0.11")
WEB = Service(VIP, 80, "tcp")
STEP_NS = 50_000_000
STEPS_PER_S, STEPS_PER_TICK = 20, 5
CONFIG = Config.from_dict(
    {"host": {"id": 1, "address": str(UNDERLAY)}, "gossip": {"insecure": True}}
)


class Host(serving.Serving):
    """`things` names what its kernel has. Its health URL does not depend on those."""

    def __init__(self, pop, number, things):
        self.pop, self.number, self.things = pop, number, set(things)
        self.has_file, self.heard, self.checked = False, None, None
        slots, outcomes = {WEB: 0}, SimpleNamespace(refused_at=lambda _: 0)
        plane = Mock(gone_vips=(), maps=SimpleNamespace(outcomes=outcomes))
        plane.settings = SimpleNamespace(services=slots, address=UNDERLAY)
        context = SimpleNamespace(
            config=CONFIG, dataplane=plane, slots=slots, services={0: WEB}, log=Mock(),
            errors=SimpleNamespace(catch=suppress),
        )  # fmt: skip
        pop.current = self
        super().__init__(context, Mock(), Mock(), servers.Servers(context, 0, set()), pop.now)
        self.is_synced = self.readiness.has_joined = True

    def _peers(self):
        return [Peer(peer.number, peer.heard) for peer in self.pop.hosts if peer is not self]

    def _count_peers(self):
        return len(self.pop.hosts) - 1

    @property
    def metric(self):
        return self.announcing.routes[VIP].metric

    def tick(self):
        self.pop.current = self
        if (routed := self.things - {"NAT rule"}) != self.checked:  # Netlink reports the others.
            self.checked = routed
            self.addresses.check([VIP], self.pop.now)
        self.update(self.pop.now)
        if self.decision.ready_file is not Marker.UNCHANGED:
            self.has_file = self.decision.ready_file is Marker.PRESENT


class Pop:
    """Hosts that start at the given steps, so that their ticks and polls are not in step.

    Attributes:
        reads: Counts the reads of the policy tables, by host.
    """

    def __init__(self, monkeypatch, things, starts, check=UP):
        self.now, self.reads, self._check = 0, Counter(), check
        self._patch(monkeypatch)
        self.hosts = [Host(self, number, each) for number, each in enumerate(things)]
        self._starts, self._step = starts, 0
        self.run(10)

    def run(self, seconds):
        """Returns each state that occurs, as the hosts' metrics and ready files."""
        states = set()
        for _ in range(round(seconds * STEPS_PER_S)):
            self._step += 1
            self.now += STEP_NS
            for host in self.hosts:
                host.heard = host.decision.report
            for host, start in zip(self.hosts, self._starts, strict=True):
                if self._step >= start and (self._step - start) % STEPS_PER_TICK == 0:
                    host.tick()
            states.add(self.state())
        return states

    def state(self):
        return tuple((host.metric, host.has_file) for host in self.hosts)

    def _has(self, thing):
        return thing in self.current.things

    def _local_addresses(self, *_):
        has_vip = self._has("address") or self._has("local route")
        return {*[UNDERLAY] * self._has("underlay address"), *[VIP] * has_vip}

    def _diverted_prefixes(self):
        self.reads[self.current.number] += 1
        return [ip_network("0.0.0.0/0")] * (self._has("policy rule") and self._has("policy route"))

    def _announcing(self, *_):
        made = SimpleNamespace(
            routes={VIP: Route()}, results={WEB: self._check}, services=(WEB,), missing="",
            if_all_fail="stay", is_enabled=True, check_thread=lambda: None, target=lambda _: None,
        )  # fmt: skip
        made.set_routes = lambda routes: setattr(made, "routes", routes)
        return made

    def _patch(self, monkeypatch):
        listener, rule = {(VIP, WEB.port): 0}, DnatScope((DnatMatch(),))
        for module, name, model in [
            (netlink, "local_addresses", self._local_addresses),
            (netlink, "duplicates", lambda _: set()),
            (diversions, "diverted_prefixes", self._diverted_prefixes),
            (diversions, "host_routes", lambda *_: [VIP] * self._has("host route")),
            (servers, "listener_devices", lambda *_: listener if self._has("listener") else {}),
            (servers, "dnat_scope", lambda: rule if self._has("NAT rule") else DnatScope()),
            (serving, "bound_elsewhere", lambda _: frozenset()),
            (serving, "Announcing", self._announcing),
        ]:
            monkeypatch.setattr(module, name, model)
        clock = SimpleNamespace(thread_time_ns=lambda: 0, monotonic_ns=lambda: self.now)
        for module in (cpu_budget, servers):
            monkeypatch.setattr(module, "time", clock)
