# SPDX-License-Identifier: BSD-2-Clause
"""Finds what receives each service's connections on this host: a listener, or a NAT rule.

With `hand_off`, a peer that is about to drain learns at once that this host's proxy has stopped.
Without it, that takes about two seconds, the interval of the poll.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from functools import cache
from ipaddress import IPv4Address, IPv6Address
from types import MappingProxyType
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.proxy_state.evidence import Server
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.cpu_budget import CpuBudget
from pyxdp_gossip.linux.netlink.listeners import listener_devices
from pyxdp_gossip.linux.netlink.nat_rules import DnatScope, dnat_scope
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_S

ANY4, ANY6 = IPv4Address(0), IPv6Address(0)
# Reading a protocol's listeners takes at most this share of the agent's time. The kernel walks all
# UDP sockets for it, of which a proxy may have very many.
POLL_SHARE: Final = 1 / 100
POLL_INTERVAL_NS: Final = 2 * NS_PER_S
LISTENING: Final = (Server.LISTENER, Server.HIDDEN_LISTENER)
MISSING: Final = (Server.NOTHING, Server.MAYBE_NOTHING)

Listeners = Mapping[tuple[Address, int], int]
"""Maps a listener's address and port to the index of the device it is bound to, or 0."""


class Servers:
    """Polls the listeners and the NAT rules, for the hand-off, the gossip and `status` alike.

    A table that cannot be read counts as unchanged. Times are in ns of CLOCK_MONOTONIC.

    Args:
        vrf: index of the VRF device that has the VIPs, or 0.
        accepted_at: maps a slot to the time at which a local socket last accepted a connection.

    Attributes:
        behind_nat: the slots of the services whose connections DNAT redirects.
    """

    def __init__(
        self,
        context: AgentContext,
        vrf: int,
        behind_nat: set[int],
        accepted_at: Mapping[int, int] = MappingProxyType({}),
    ) -> None:
        self._context = context
        self._vrf = vrf
        self.behind_nat = behind_nat
        self._accepted_at = accepted_at
        self._rules_read_at = 0
        self._read_at: dict[str, int] = {}  # By protocol.
        self._protocols: dict[int, str] = {}  # By slot.
        self._urgent: Collection[str] = ()
        self._followed: object = None
        self._ports: dict[str, set[int]] = {}
        self._read_ports: dict[str, set[int]] = {}  # `_listeners` covers these ports.
        self._listeners: dict[str, Listeners] = {}
        self._polled_at: dict[str, int] = {}  # By protocol.
        self._budgets: dict[str, CpuBudget] = {}  # By protocol.
        self._found: dict[Service, Server] = {}
        # Maps a service to the rules under which it last had a listener.
        self._listened_under: dict[Service, DnatScope | None] = {}
        self._were_listening: set[Service] = set()  # These had a listener at the last `missing`.
        self._closed_at: dict[Service, int] = {}  # When a service's listener was found closed.
        # Maps a service to its slot, and to its last refusal before its server became unknown.
        self._refused_before: dict[Service, tuple[int, int]] = {}
        self._refusing: frozenset[Service] = frozenset()
        self._set_scope(dnat_scope())  # The first call may be slow, so it precedes the event loop.

    def watch_closely(self, protocols: Collection[str]) -> None:
        """Makes every `poll` read these protocols' listeners, on which the hand-off depends."""
        self._urgent = protocols

    def poll(self, now: int, *, is_urgent: bool) -> object:
        """Reads what is due, and returns a value that stays equal while `server_of` does."""
        if self._context.dataplane.settings.services is not self._followed:
            self._follow_services()
        if not self._ports:
            self._rules_read_at = now
        for protocol, budget in self._budgets.items():
            interval = 0 if is_urgent or protocol in self._urgent else POLL_INTERVAL_NS
            polled_at = self._polled_at.get(protocol, now - interval)
            if now >= polled_at + interval and budget.allows(now):
                self._polled_at[protocol] = now
                # After an error, the last result stays, and XDP still checks each connection.
                with budget.spend(now), self._context.errors.catch(HostError):
                    self._read(protocol, now)
        nat = self._scope, set(self.behind_nat), self._refusing
        return self._followed, dict(self._listeners), nat

    def read_at(self, slot: int | None) -> int:
        """Returns when a service's listeners were last read, or with None the NAT rules.

        The protocols differ, because their listeners are read as often as their cost allows.
        """
        if slot in self._protocols:
            return self._read_at.get(self._protocols[slot], 0)
        return self._rules_read_at

    def _follow_services(self) -> None:
        # Each change replaces the mapping.
        self._followed = self._context.dataplane.settings.services
        for service in self._found.keys() - self._context.slots.keys():
            for known in (self._found, self._listened_under, self._closed_at, self._refused_before):
                known.pop(service, None)
        self._rules_of.cache_clear()
        self._ports, self._polled_at = {}, {}
        self._protocols = {slot: service.protocol for service, slot in self._context.slots.items()}
        for service in self._context.slots:
            self._ports.setdefault(service.protocol, set()).add(service.port)
        self._budgets = {protocol: CpuBudget(POLL_SHARE) for protocol in self._ports}

    def _set_scope(self, scope: DnatScope) -> None:
        self._scope, self._rules_of = scope, cache(scope.concerning)

    def _read(self, protocol: str, now: int) -> None:
        if (scope := dnat_scope()) != self._scope:
            self._set_scope(scope)
        self._rules_read_at = now
        self._listeners[protocol] = listener_devices(protocol, self._ports[protocol])
        self._read_ports[protocol], self._read_at[protocol] = self._ports[protocol], now
        self._refusing = frozenset(
            service
            for service, (slot, before) in self._refused_before.items()
            if self._refused_at(slot) > before
        )

    def _refused_at(self, slot: int) -> int:
        return self._context.dataplane.maps.outcomes.refused_at(slot)

    def _device(self, service: Service) -> int | None:
        """Returns the value of `Listeners` for a service, or None if it has no listener."""
        listeners = self._listeners.get(service.protocol, {})
        wildcard = listeners.get((ANY4 if service.vip.version == 4 else ANY6, service.port))
        return listeners.get((service.vip, service.port), wildcard)

    def server_of(self, slot: int, service: Service, has_vip: bool | None) -> Server:
        """Returns and records the service's server. Call it when the result of `poll` changes."""
        server = self._find(slot, service, has_vip)
        if server is not Server.MAYBE_NAT or has_vip is None:
            self._refused_before.pop(service, None)
        else:
            refused_at = self._refused_at(slot)
            _, before = self._refused_before.setdefault(service, (slot, refused_at))
            if refused_at > before or service in self._listened_under:
                server = Server.MAYBE_NOTHING
        if self._found.get(service) in LISTENING and server not in LISTENING:
            self._closed_at[service] = time.monotonic_ns()
        self._found[service] = server
        return server

    def _find(self, slot: int, service: Service, has_vip: bool | None) -> Server:
        if slot in self.behind_nat:
            self._listened_under.pop(service, None)  # The service works without its listener.
            return Server.NAT
        rules = self._rules_of(service)
        if has_vip is None and rules:
            return Server.MAYBE_NAT  # A wildcard listener on this port is another program's.
        if (device := self._device(service)) is not None:
            self._listened_under[service] = rules
            return Server.HIDDEN_LISTENER if device or self._vrf else Server.LISTENER
        # A rule that is newer than the last listener may lead to the proxy's successor.
        is_new = rules and rules != self._listened_under.get(service)
        return Server.MAYBE_NAT if is_new else Server.NOTHING

    def was_read(self, service: Service) -> bool:
        """Returns whether the service's listeners are known, which needs tcp_diag or udp_diag."""
        return service.port in self._read_ports.get(service.protocol, ())

    def had_server(self, service: Service) -> bool:
        """Returns whether a local socket is known to have served the service."""
        return service in self._listened_under or self._context.slots[service] in self._accepted_at

    def _is_served(self, service: Service) -> bool:
        """Returns whether the last client was accepted, although the port has no listener.

        TPROXY and sk_lookup programs assign a connection to the listener of another port.
        """
        slot = self._context.slots[service]
        failed_at = max(self._refused_at(slot), self._closed_at.get(service, 0))
        return self._accepted_at.get(slot, 0) > failed_at

    def is_translated(self, vip: Address) -> bool:
        """Returns whether NAT rules may serve a VIP, and none of its services uses a listener."""
        slots = {service: n for service, n in self._context.slots.items() if service.vip == vip}
        return any(map(self._rules_of, slots)) and all(
            slot in self.behind_nat or self._device(service) is None
            for service, slot in slots.items()
        )

    def missing(self) -> list[Service]:
        """Returns the services that lack a server, and should have one.

        A service that had a listener at the last call is left out, as its proxy may be restarting.
        So is a UDP service that never had one, as a file often lists both protocols for all ports.
        """
        found, restarting = self._found.items(), self._were_listening
        self._were_listening = {service for service, server in found if server in LISTENING}
        return [
            service
            for service, server in found
            if server in MISSING
            and service not in restarting
            and self.was_read(service)
            and service in self._context.slots
            and (service.protocol == "tcp" or self.had_server(service))
            and not self._is_served(service)
        ]
