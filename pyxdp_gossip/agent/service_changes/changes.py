# SPDX-License-Identifier: BSD-2-Clause
"""Adds and removes the services of a running agent, and changes their `forward` setting."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.sessions.sessions import Sessions
from pyxdp_gossip.agent.startup import check_services
from pyxdp_gossip.config.config import SERVICES_MAX
from pyxdp_gossip.config.summary import summarize
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Service


class ServiceChanges:
    """Applies service changes to the BPF programs, the gossip core and the history.

    Attributes:
        held: maps each service whose forwarding `hold` has suspended to its problem code.
    """

    def __init__(self, context: AgentContext, sessions: Sessions) -> None:
        self._context = context
        self._services = context.services
        self._slots = context.slots
        self._dataplane = context.dataplane
        self._log = context.log
        self._sessions = sessions
        self.held: dict[Service, str] = {}

    def hold(self, services: Sequence[Service], code: str) -> None:
        """Sets these services to `forward = "observe"` until `release`, even across a reload.

        Raises:
            HostError: the kernel refused the change; nothing was changed.
        """
        self._change_forwarding([replace(service, forward="observe") for service in services])
        self.held |= dict.fromkeys(services, code)

    def release(self, services: Sequence[Service]) -> None:
        """Gives held services their configured `forward` setting again.

        Raises:
            HostError: the kernel refused the change; nothing was changed.
        """
        if not (released := set(services)):
            return
        configured = self._context.config.services
        self._change_forwarding([service for service in configured if service in released])
        for service in released:
            del self.held[service]

    def prepare(self, services: Sequence[Service]) -> None:
        """Checks that this host can have these services, and loads the programs that they need.

        Raises:
            ConfigError: there are too many services, or a service's connections bypass the sockets
                of this network namespace.
            HostError: the kernel refused a query or a program.
        """
        if len(services) > SERVICES_MAX:
            raise ConfigError(
                f"[[service]]: at most {SERVICES_MAX} services are allowed, counting both the new "
                "and the existing services"
            )
        if added := [service for service in services if service not in self._slots]:
            check_services(self._context.config, added)
            self._dataplane.prepare_services(added)

    def apply(self, pause: Callable[[], None]) -> None:
        """Adds, updates and removes services, to match the configuration in effect.

        Args:
            pause: is called between the steps, while the programs and the core agree.
        """
        wanted = dict.fromkeys(self._context.config.services)
        self._change_forwarding(
            [service for service in wanted if service in self._slots and service not in self.held],
            pause,
        )
        if unlisted := [service for service in self._services.values() if service not in wanted]:
            pause()
            self._remove(unlisted, pause)
        if added := [service for service in wanted if service not in self._slots]:
            pause()
            self._add(added, pause)

    def _change_forwarding(
        self, services: Sequence[Service], pause: Callable[[], None] = lambda: None
    ) -> None:
        """Updates `forward` of existing services, except where the new value is None."""
        changed = {
            slot: replace(present, forward=service.forward)
            for service in services
            if service.forward is not None
            and (present := self._services[slot := self._slots[service]]).forward != service.forward
        }
        if not changed:
            return
        self._dataplane.change_services((self._services | changed).values(), pause)
        self._services.update(changed)
        settings = {str(service): service.forward for service in changed.values()}
        self._log.info("forwarding changed", services=settings)

    def _remove(self, services: Sequence[Service], pause: Callable[[], None]) -> None:
        slots = {self._slots[service] for service in services}
        kept = [service for slot, service in self._services.items() if slot not in slots]
        self._dataplane.change_services(kept, pause)
        now = time.monotonic_ns()
        # Events in the ring buffers identify their service by its slot, so they must be read before
        # the removed services' slots are forgotten.
        self._sessions.read(now)
        for slot in slots:
            del self._slots[self._services.pop(slot)]
        for service in services:
            self.held.pop(service, None)
        self._sessions.on_services_removed(slots, now)
        self._log.info("services removed", services=list(summarize(services)))

    def _add(self, added: Sequence[Service], pause: Callable[[], None]) -> None:
        # Update the programs before reading the existing sockets, so that no session is missed.
        self._dataplane.change_services([*self._services.values(), *added], pause)
        self._services.update(self._dataplane.settings.by_slot)
        self._slots.update(self._dataplane.settings.services)
        self._sessions.on_services_added(time.monotonic_ns())
        self._log.info("services added", services=[str(service) for service in added])
