# SPDX-License-Identifier: BSD-2-Clause
"""Only observes the services whose sessions the programs cannot find.

The cause is a missing kernel module, a bridge that translates packets before the program runs, or a
listener that is bound to another device. The agent or the owner's stack would then reset a live
connection. While its service is only observed, its packets go to the local stack, as they would
without an agent.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Final

from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.problems import Faults
from pyxdp_gossip.agent.service_changes.changes import ServiceChanges
from pyxdp_gossip.agent.sessions.claims import slot_of
from pyxdp_gossip.errors import HostError, abbreviate_list
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf.kfuncs import Obstacle
from pyxdp_gossip.linux.netlink.conntrack import translated_services, translation_targets
from pyxdp_gossip.linux.netlink.nat_rules import bridges_translate
from pyxdp_gossip.linux.netlink.socket import NoModuleError
from pyxdp_gossip.session import REPLY_TRACKED_SESSIONS, Service
from pyxdp_gossip.units import NS_PER_S

NO_CONNTRACK: Final = problems.CONNTRACK_UNAVAILABLE.code
NO_MODULE: Final = problems.MODULE_MISSING.code
ON_BRIDGE: Final = problems.CLIENTS_TRANSLATED_ON_BRIDGE.code
BOUND: Final = "listener"  # The name of the check of host settings that reports it.
# Until the next check finds a new NAT rule, the cache of accepted SYNs keeps its connections local.
INTERVAL_NS: Final = 5 * NS_PER_S
# On a bridge that translates, moved clients get no reply until the next check, and TCP's backoff
# doubles that wait.
BRIDGE_INTERVAL_NS: Final = NS_PER_S
# The most conntrack entries that one check reads, which takes about 10 ms.
SAMPLE_ENTRIES: Final = 4096


class MissingLookups:
    """Finds the services that need an unavailable lookup, and has them observed meanwhile.

    Args:
        nat_sessions: returns the open sessions that the agent has found in conntrack.
    """

    def __init__(
        self,
        context: AgentContext,
        changes: ServiceChanges,
        nat_sessions: Callable[[], Iterable[bytes]],
    ) -> None:
        self._context = context
        self._changes = changes
        self._nat_sessions = nat_sessions
        self._due_at = 0
        self._is_bridged = False

    def hold_bound(self, bound: Collection[Service]) -> None:
        """Only observes the services whose listeners are bound to another device than an uplink."""
        changes = self._changes
        with self._context.errors.catch(HostError, OSError):  # The next call retries it.
            changes.release([service for service in self._held(BOUND) if service not in bound])
            new = [
                service
                for service in bound
                if service in self._context.slots and service not in changes.held
            ]
            changes.hold(new, BOUND)

    def check_if_due(self, now: int) -> None:
        """Runs `check` if its interval has passed; `now` is in ns."""
        if now >= self._due_at:
            self.check()
            self._due_at = now + (BRIDGE_INTERVAL_NS if self._is_bridged else INTERVAL_NS)

    def check(self) -> None:
        """Examines the services. Call it as soon as the sessions of new services were read."""
        context, held = self._context, self._changes.held
        with context.errors.catch(HostError, OSError):  # The next check retries it.
            if context.dataplane.maps.redirect.conntrack_obstacle:
                self._release_untranslated()
                others = [service for service in context.slots if service not in held]
                self._changes.hold(self._translated(others), NO_CONNTRACK)
            self._check_bridges()
            if self._missing_modules():
                udp = context.services.values()
                tracked = [service for service in udp if service.sessions in REPLY_TRACKED_SESSIONS]
                self._changes.hold(tracked, NO_MODULE)

    def _check_bridges(self) -> None:
        """Only observes the services to which a bridge applies DNAT before XDP runs.

        A translated packet looks like a client of its target, whose owner cannot answer it.
        """
        has_bridge = any(
            uplink.device.kind == "bridge" for uplink in self._context.dataplane.uplinks
        )
        self._is_bridged = has_bridge and bridges_translate()
        if self._is_bridged:
            others = [
                service for service in self._context.slots if service not in self._changes.held
            ]
            self._changes.hold(list(translation_targets(others, SAMPLE_ENTRIES)), ON_BRIDGE)
        else:
            self._changes.release(self._held(ON_BRIDGE))

    def _release_untranslated(self) -> None:
        """Forwards the held services again once the NAT rules and their connections are gone."""
        held = self._held(NO_CONNTRACK)
        with suppress(NoModuleError):  # The connections cannot be listed.
            if held and not netlink.has_dnat_rules():
                remaining = translated_services(held, SAMPLE_ENTRIES)
                self._changes.release([service for service in held if service not in remaining])

    def _translated(self, services: list[Service]) -> list[Service]:
        """Returns the services whose connections a NAT rule translates, or may translate."""
        slots, sampled = self._context.slots, set()
        try:
            if services and netlink.has_dnat_rules():
                sampled = translated_services(services, SAMPLE_ENTRIES)
        except NoModuleError:
            return services
        found = set(map(slot_of, self._nat_sessions())) if services else ()
        return [service for service in services if service in sampled or slots[service] in found]

    def _missing_modules(self) -> str:
        """Returns the missing modules that the tc programs need before Linux 6.6, or ""."""
        dataplane = self._context.dataplane
        return max(
            dataplane.attachments.for_uplink(uplink).missing_modules for uplink in dataplane.uplinks
        )

    def problems(self) -> Faults:
        """Returns the current faults, by problem code."""
        dataplane, found = self._context.dataplane, Faults()
        if services := abbreviate_list(self._held(NO_CONNTRACK)):
            # Without an obstacle, the programs were loaded again after they had one.
            obstacle = dataplane.maps.redirect.conntrack_obstacle or Obstacle.NOT_LOADED
            found |= problems.CONNTRACK_UNAVAILABLE.faults(
                services=services, reason=obstacle.reason, remedy=obstacle.remedy
            )
        if services := abbreviate_list(self._held(ON_BRIDGE)):
            found |= problems.CLIENTS_TRANSLATED_ON_BRIDGE.faults(services=services)
        if modules := self._missing_modules():
            services = abbreviate_list(self._held(NO_MODULE))
            kind = problems.MODULE_MISSING if services else problems.MODULE_MISSING_FOR_TCP
            found |= kind.faults(services=services, modules=modules)
        return found

    def _held(self, code: str) -> list[Service]:
        return [service for service, why in self._changes.held.items() if why == code]
