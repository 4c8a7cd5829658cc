# SPDX-License-Identifier: BSD-2-Clause
"""Maintains a route for each announced VIP, in the thread of the health checks.

The VIP of a dead proxy is therefore withdrawn even while the agent is busy.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import Any

from pyxdp_gossip.announce.checker import Checker
from pyxdp_gossip.announce.policy import Announcement, AnnouncerView, announcement
from pyxdp_gossip.announce.routes import reconcile, sorted_routes, withdraw_all
from pyxdp_gossip.config.announce import AnnounceConfig, Target
from pyxdp_gossip.errors import HostError, abbreviate_list
from pyxdp_gossip.netlink.table_routes import TableRoute
from pyxdp_gossip.session import Address, Service


class Announcer(Checker):
    """Checks the health of the services and maintains the routes of their VIPs until `close()`.

    Args:
        services: The services whose VIPs are announced.
        vrf, log, previous: The same as for `Checker`.
        before: The announcements of the previous announcer of this agent, if there was one.

    Attributes:
        view: The current result. It is replaced as a whole, so any thread may read it.

    Raises:
        HostError: The routing table cannot be read.
    """

    def __init__(
        self,
        config: AnnounceConfig,
        services: Sequence[Service],
        vrf: int,
        log: Any,
        before: Iterable[Announcement] = (),
        previous: Checker | None = None,
    ) -> None:
        existing: dict[Address, int | None] = {
            one.address: one.metric for one in reversed(sorted_routes(config.table))
        }
        existing.update((one.vip, one.metric) for one in before)
        self._targets: dict[Address, list[Target]] = {service.vip: [] for service in services}
        for service in services:
            if target := config.target(service):
                self._targets[service.vip].append(target)
        self._announcements = {vip: Announcement(vip, existing.get(vip)) for vip in self._targets}
        # The routes that were in the table after the last update.
        self._installed: set[TableRoute] = set()
        self._restored: tuple[Address, ...] = ()
        self._restored_at = 0
        self.view = AnnouncerView(tuple(self._announcements.values()))
        super().__init__(config, services, vrf, log, previous)

    def close(self, *, withdraw: bool) -> bool:
        """Stops the health checks. It is safe to call this more than once.

        Args:
            withdraw: Whether to remove the routes too. If False, they stay for the next start.

        Returns:
            Whether any route was removed.
        """
        self.stop()
        return withdraw and withdraw_all(self.config.table)

    def _act(self) -> None:
        """Updates the routes. This also restores routes that another program has flushed."""
        self._evaluate()
        self._apply()

    def _evaluate(self) -> None:
        inputs = self._inputs
        for vip in self._targets:
            before = self._announcements[vip]
            current = announcement(
                before,
                inputs,
                *self._health(vip),
                has_last_resort=self.config.if_all_fail == "stay",
            )
            self._announcements[vip] = current
            if current.metric != before.metric:
                self._log_change(current)

    def _health(self, vip: Address) -> tuple[bool | None, str]:
        """Returns whether all of a VIP's services are up, and the reason of the first that is not.

        The first value is None if no service is down, but the health of one is still unknown.
        """
        healths = [self._target_health[target] for target in self._targets[vip]]
        for verdict in (False, None):
            for health in healths:
                if health.is_up is verdict:
                    return verdict, health.reason
        return True, ""

    def _unhealthy_reason(self, vip: Address) -> str:
        """Returns why the VIP's services are not up.

        The result is "" if they are up, or if the VIP is announced and its health is still unknown.
        """
        is_up, reason = self._health(vip)
        is_announced = self._announcements[vip].metric is not None
        return "" if is_up is None and is_announced else reason

    def _log_change(self, current: Announcement) -> None:
        vip, reason = str(current.vip), current.reason
        if current.metric is None:
            self._log.warning("withdrawn", vip=vip, reason=reason)
        else:
            (self._log.warning if current.is_failing else self._log.info)(
                "announced", vip=vip, metric=current.metric, reason=reason
            )

    def _update_routes(self) -> str:
        """Makes the table match the announcements, and returns why that failed, or ""."""
        wanted = {
            vip: one.metric for vip, one in self._announcements.items() if one.metric is not None
        }
        before, self._installed = self._installed, set()
        try:
            added, conflict = reconcile(self.config.table, wanted)
        except HostError as error:
            return str(error)
        if not conflict:
            self._installed = {TableRoute(vip, metric) for vip, metric in wanted.items()}
        if deleted := {route.address for route in added & before}:
            self._restored = tuple(vip for vip in wanted if vip in deleted)
            self._restored_at = time.monotonic_ns()
            vips = abbreviate_list(self._restored)
            self._log.warning("routes restored", table=self.config.table, vips=vips)
        return conflict

    def _apply(self) -> None:
        route_error = self._update_routes()
        healths = self._target_health.values()
        self.view = AnnouncerView(
            tuple(self._announcements.values()),
            unhealthy_reason=next(filter(None, map(self._unhealthy_reason, self._targets)), ""),
            is_failing=any(one.is_failing for one in self._announcements.values()),
            is_health_unconfirmed=any(health.failure or not health.is_up for health in healths),
            route_error=route_error,
            restored=self._restored,
            restored_at=self._restored_at,
        )
