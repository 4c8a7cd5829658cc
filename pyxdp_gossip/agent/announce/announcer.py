# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the decided routes in the kernel's table, from the thread of the health checks."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.announce.checks.checker import Checker
from pyxdp_gossip.agent.announce.policy import Route
from pyxdp_gossip.agent.announce.routes import reconcile, sorted_routes, withdraw_all
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.config.announce import AnnounceConfig
from pyxdp_gossip.errors import HostError, abbreviate_list
from pyxdp_gossip.linux.netlink.route_deletions import route_deletions
from pyxdp_gossip.linux.netlink.table_routes import TableRoute, routes_of
from pyxdp_gossip.session import Service

RESTORE_INTERVAL_S: Final = 0.1
"""The rate limit of restorations, in case another program deletes each route that appears."""


class Announcer(Checker):
    """Checks the health of the services and maintains the routes of their VIPs until `close()`.

    Args:
        services: The services whose VIPs are announced.
        vrf, log, previous, uplinks: The same as for `Checker`.

    Attributes:
        routes: The wanted route of each VIP. At first, these are the routes that already exist.
        route_error: Why the routes could not be installed in the kernel, or "".
        restored: The VIPs whose routes another program deleted most recently.
        restored_at: When those routes were restored, in ns of CLOCK_MONOTONIC.

    Raises:
        HostError: The routing table cannot be read.
    """

    def __init__(
        self,
        config: AnnounceConfig,
        services: Sequence[Service],
        vrf: int,
        log: Logger,
        previous: Checker | None = None,
        uplinks: Sequence[str] = (),
    ) -> None:
        found = sorted_routes(config.table)
        existing = {route.address: Route(route.metric) for route in reversed(found)}
        if isinstance(previous, Announcer):
            existing |= previous.routes
            # Its thread still runs, and must not restore the routes that this one removes.
            previous._is_replaced = True
        self._is_replaced: bool = False
        self.routes: Mapping[Address, Route] = {
            service.vip: existing.get(service.vip, Route()) for service in services
        }
        # The last known content of the table. It stands while the table cannot be read.
        self._installed = set(found)
        self.route_error = ""
        self.restored: tuple[Address, ...] = ()
        self.restored_at = 0
        super().__init__(config, services, vrf, log, previous, uplinks)

    @property
    def lacks_route(self) -> bool:
        """Whether an error leaves a VIP without any route, and not just with an outdated metric."""
        if not self.route_error:
            return False
        wanted = {vip for vip, route in self.routes.items() if route.metric is not None}
        return not wanted <= {route.address for route in self._installed}

    def set_routes(self, routes: Mapping[Address, Route]) -> None:
        """Logs the changed routes, and lets the thread install them."""
        before, self.routes = self.routes, routes
        changed = [vip for vip, route in routes.items() if route.metric != before[vip].metric]
        if changed and not self._is_closed:
            self._wake()
        for vip in changed:
            self._log_change(str(vip), routes[vip])

    def close(self, *, withdraw: bool) -> bool:
        """Stops the health checks. It is safe to call this more than once.

        Args:
            withdraw: Whether to remove the routes too. If False, they stay for the next start.

        Returns:
            Whether any route was removed.
        """
        self.stop()
        return withdraw and withdraw_all(self.config.table)

    def leave_behind(self, routes: Mapping[Address, Route]) -> None:
        """Installs these routes from the calling thread, after `stop`."""
        if routes == self.routes:
            return
        self.set_routes(routes)
        if reason := self._update_routes():
            self._log.warning("routes not updated", table=self.config.table, reason=reason)

    async def _watch(self) -> None:
        """Wakes the thread when a route is deleted. Without a socket, the periodic `_act` remains.

        Each round has a new socket, which discards the other notifications of a flushed table.
        """
        while not self._is_replaced:
            with suppress(HostError), route_deletions() as deletions:
                self._changed.set()  # A route may have been deleted before the subscription.
                with suppress(OSError):  # An overflow also means that routes were deleted.
                    await self._loop.sock_recv(deletions.socket, 1)
                if not self._is_replaced:
                    self._changed.set()
            await asyncio.sleep(RESTORE_INTERVAL_S)

    def _act(self) -> None:
        """Updates the routes. This also restores routes that another program has flushed."""
        self.route_error = self._update_routes()

    def _log_change(self, vip: str, route: Route) -> None:
        if route.metric is None:
            self._log.warning("withdrawn", vip=vip, reason=route.reason)
        else:
            (self._log.warning if route.is_failing else self._log.info)(
                "announced", vip=vip, metric=route.metric, reason=route.reason
            )

    def _update_routes(self) -> str:
        """Makes the table match `routes`, and returns why that failed, or ""."""
        wanted = {
            vip: route.metric for vip, route in self.routes.items() if route.metric is not None
        }
        routes = {TableRoute(vip, metric) for vip, metric in wanted.items()}
        before = self._installed
        try:
            self._installed = set(routes_of(self.config.table))
            added, conflict = reconcile(self.config.table, wanted, self._installed)
        except HostError as error:
            return "" if routes == self._installed else str(error)
        self._installed = (self._installed & routes) | added
        if deleted := {route.address for route in added & before}:
            self.restored = tuple(vip for vip in wanted if vip in deleted)
            self.restored_at = time.monotonic_ns()
            vips = abbreviate_list(self.restored)
            self._log.warning("routes restored", table=self.config.table, vips=vips)
        return conflict
