# SPDX-License-Identifier: BSD-2-Clause
"""Checks that the XDP program runs on all interfaces of the default route."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.dataplane.checks.interface_hint import advice_to_add
from pyxdp_gossip.agent.problems import Faults
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.routes import default_route
from pyxdp_gossip.session import Service

# A check tries this many interfaces besides the route's own next hops. A host with containers may
# have thousands, and each takes a route lookup.
LINKS_MAX: Final = 256


class DefaultRouteCheck:
    """Finds uplinks on which clients can arrive, although the agent does not serve them.

    A default route that has never used one of the agent's interfaces is ignored. It usually
    belongs to a management network, and the clients have routes of their own.

    Args:
        vrf: The index of the uplinks' VRF device, or 0.
    """

    def __init__(self, config: Config, vrf: int) -> None:
        self._config = config
        self._vrf = vrf
        self._versions_of_uplinks: set[int] = set()
        self._inputs: object = None
        self._found: Faults = {}

    def problems(
        self, uplinks: Collection[str], services: Iterable[Service], generation: int = 0
    ) -> Faults:
        """Returns the current faults, by problem code.

        Args:
            uplinks: The kernel's current names of the agent's interfaces.
            generation: A number that changes with the routes. The result is cached until then,
                because it takes a route lookup for each of up to LINKS_MAX interfaces.
        """
        versions = sorted({service.vip.version for service in services})
        if (generation, versions) != self._inputs:
            try:
                self._found = self._describe(self._unserved(uplinks, versions))
            except HostError:  # The next check retries it.
                return self._found
            self._inputs = generation, versions
        return self._found

    def _unserved(self, uplinks: Collection[str], versions: Iterable[int]) -> list[str]:
        found: list[str] = []
        for version in versions:
            names = default_route(version, self._vrf, LINKS_MAX).interfaces
            if not set(names).isdisjoint(uplinks):
                self._versions_of_uplinks.add(version)
            if version in self._versions_of_uplinks:
                found += [name for name in names if name not in (*uplinks, *found)]
        return found

    def _describe(self, names: list[str]) -> Faults:
        if not names:
            return {}
        advice = advice_to_add(self._config, names, "the default route and the clients")
        return problems.CLIENTS_UNSEEN_BY_ROUTE.faults(names=" and ".join(names), advice=advice)
