# SPDX-License-Identifier: BSD-2-Clause
"""Adds and removes the services of a running agent, and changes their `forward` setting."""

from __future__ import annotations

import time
from collections.abc import Sequence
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
        self._config = context.config
        self._services = context.services
        self._slots = context.slots
        self._plane = context.plane
        self._log = context.log
        self._sessions = sessions
        self.held: dict[Service, str] = {}
        self._configured: dict[Service, Service] = {}  # The held services, with their `forward`.

    def hold(self, services: Sequence[Service], code: str) -> None:
        """Sets these services to `forward = "observe"` until `release`, even across a reload.

        Raises:
            HostError: the kernel refused the change; nothing was changed.
        """
        new = {one: self._services[self._slots[one]] for one in services if one not in self.held}
        self._change_forwarding([replace(one, forward="observe") for one in services])
        self._configured |= new
        self.held |= dict.fromkeys(services, code)

    def release(self, services: Sequence[Service]) -> None:
        """Gives held services their configured `forward` setting again.

        Raises:
            HostError: the kernel refused the change; nothing was changed.
        """
        self._change_forwarding([self._configured[one] for one in services])
        for service in services:
            del self.held[service], self._configured[service]

    def apply(self, services: Sequence[Service], *, remove: bool) -> list[Service]:
        """Adds the services that are new, and updates the `forward` setting of the others.

        Args:
            remove: whether to remove the existing services that `services` does not list.

        Returns:
            The existing services that `services` does not list.

        Raises:
            ConfigError: there are too many services, or a service's connections bypass the sockets
                of this network namespace; nothing was changed.
            HostError: the kernel refused a request.
        """
        wanted = dict.fromkeys(services)
        added = [service for service in wanted if service not in self._slots]
        unlisted = [service for service in self._services.values() if service not in wanted]
        if len(wanted) + (0 if remove else len(unlisted)) > SERVICES_MAX:
            raise ConfigError(
                f"[[service]]: at most {SERVICES_MAX} services are allowed, counting both the new "
                "and the existing services"
            )
        if added:
            check_services(self._config, added)
        self._change_forwarding(
            [service for service in wanted if service in self._slots and service not in self.held]
        )
        self._configured |= {one: one for one in wanted if one in self.held and one.forward}
        if remove and unlisted:
            self._remove(unlisted)
        if added:
            self._add(added)
        return unlisted

    def _change_forwarding(self, services: Sequence[Service]) -> None:
        """Updates `forward` of existing services, except where the new value is None."""
        changed = {
            slot: replace(present, forward=service.forward)
            for service in services
            if service.forward is not None
            and (present := self._services[slot := self._slots[service]]).forward != service.forward
        }
        if not changed:
            return
        self._plane.change_services((self._services | changed).values())
        self._services.update(changed)
        settings = {str(service): service.forward for service in changed.values()}
        self._log.info("forwarding changed", services=settings)

    def _remove(self, services: Sequence[Service]) -> None:
        now, slots = time.monotonic_ns(), {self._slots[service] for service in services}
        self._plane.change_services([one for n, one in self._services.items() if n not in slots])
        # Events in the ring buffers identify their service by its slot, so they must be read before
        # the removed services' slots are forgotten.
        self._sessions.read(now)
        for slot in slots:
            del self._slots[self._services.pop(slot)]
        for service in services:
            self.held.pop(service, None)
            self._configured.pop(service, None)
        self._sessions.on_services_removed(slots, now)
        self._log.info("services removed", services=list(summarize(services)))

    def _add(self, services: Sequence[Service]) -> None:
        default = self._config.dataplane.forward
        added = [
            replace(
                one, forward=one.forward or default, sessions=one.sessions or one.usual_sessions
            )
            for one in services
        ]
        # Update the programs before reading the existing sockets, so that no session is missed.
        self._plane.change_services([*self._services.values(), *added])
        self._services.update(self._plane.settings.by_slot)
        self._slots.update(self._plane.settings.services)
        self._sessions.on_services_added(time.monotonic_ns())
        self._log.info("services added", services=[str(service) for service in added])
