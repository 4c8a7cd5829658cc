# SPDX-License-Identifier: BSD-2-Clause
"""Finds what receives each service's connections on this host: a listener, or a NAT rule."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.serving.evidence import Server
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.netlink.listeners import listener_devices
from pyxdp_gossip.netlink.nat_rules import dnat_rules
from pyxdp_gossip.session import Address, Service
from pyxdp_gossip.units import NS_PER_S

ANY4, ANY6 = IPv4Address(0), IPv6Address(0)
# Reading a protocol's listeners takes at most one part in this many of the agent's time. The kernel
# walks all UDP sockets for it, of which a proxy may have very many.
POLL_SHARE: Final = 100
POLL_INTERVAL_NS: Final = 2 * NS_PER_S

Listeners = Mapping[tuple[Address, int], int]
"""Maps a listener's address and port to the index of the device it is bound to, or 0."""


class Servers:
    """Polls the listeners and the NAT rules. Times are in ns of CLOCK_MONOTONIC.

    Args:
        vrf: index of the VRF device that has the VIPs, or 0.
        behind_nat: the slots of the services whose connections DNAT redirects.

    Attributes:
        urgent: the protocols that every `poll` reads, because the hand-off depends on them.
    """

    def __init__(self, context: AgentContext, vrf: int, behind_nat: set[int]) -> None:
        self._context = context
        self._vrf = vrf
        self._behind_nat = behind_nat
        self.urgent: Collection[str] = ()
        self._followed: object = None
        self._ports: dict[str, set[int]] = {}
        self._listeners: dict[str, Listeners] = {}
        self._polled: dict[str, tuple[int, int]] = {}  # By protocol: when, and at what cost.
        self._had_listener: set[Service] = set()  # These had one under the current NAT rules.
        self._nat_rules = dnat_rules()  # The first call may be slow, so it precedes the event loop.

    def poll(self, now: int, *, is_urgent: bool) -> object:
        """Reads what is due, and returns a value that stays equal while `server_of` does."""
        if self._context.plane.settings.services is not self._followed:
            self._follow_services()
        for protocol in self._ports:
            interval = 0 if is_urgent or protocol in self.urgent else POLL_INTERVAL_NS
            polled_at, cost = self._polled.get(protocol, (now - interval, 0))
            if now >= polled_at + max(interval, POLL_SHARE * cost):
                began = time.thread_time_ns()
                # After an error, the last result stays, and XDP still checks each connection.
                with self._context.errors.catch(HostError):
                    self._read(protocol)
                self._polled[protocol] = now, time.thread_time_ns() - began
        return self._followed, dict(self._listeners), self._nat_rules, set(self._behind_nat)

    def _follow_services(self) -> None:
        self._followed = self._context.plane.settings.services  # Each change replaces the mapping.
        self._had_listener &= self._context.slots.keys()
        self._ports, self._polled = {}, {}
        for service in self._context.slots:
            self._ports.setdefault(service.protocol, set()).add(service.port)

    def _read(self, protocol: str) -> None:
        if (rules := dnat_rules()) != self._nat_rules:
            self._had_listener.clear()  # A new rule may lead to the proxy's successor.
        self._nat_rules = rules
        self._listeners[protocol] = listener_devices(protocol, self._ports[protocol])

    def server_of(self, slot: int, service: Service, has_vip: bool | None) -> Server:
        """Returns the service's server, as of the last poll."""
        if slot in self._behind_nat:
            return Server.NAT
        if has_vip is None and self._nat_rules:
            return Server.MAYBE_NAT  # A wildcard listener on this port is another program's.
        for address in (service.vip, ANY4 if service.vip.version == 4 else ANY6):
            device = self._listeners.get(service.protocol, {}).get((address, service.port))
            if device is not None:
                self._had_listener.add(service)
                return Server.HIDDEN_LISTENER if device or self._vrf else Server.LISTENER
        if self._nat_rules and service not in self._had_listener:
            return Server.MAYBE_NAT
        return Server.NOTHING

    def had_listener(self, service: Service) -> bool:
        """Returns whether the service has had a listener under the current NAT rules."""
        return service in self._had_listener
