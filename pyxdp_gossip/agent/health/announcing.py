# SPDX-License-Identifier: BSD-2-Clause
"""Runs the health checks and the announcer, and reports their results."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from pyxdp_gossip import problems
from pyxdp_gossip.agent.health.monitor import TRANSIENT_NS
from pyxdp_gossip.agent.health.readiness import Readiness
from pyxdp_gossip.announce.policy import (
    LAST_RESORT,
    AnnounceInputs,
    AnnouncerView,
    CheckResult,
    Stage,
)
from pyxdp_gossip.announce.stale_routes import record_table, withdraw_replaced
from pyxdp_gossip.config.announce import CHECKS_ONLY, AnnounceConfig
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.dataplane.checks.faults import foreign_routes
from pyxdp_gossip.errors import abbreviate_list
from pyxdp_gossip.gossip.membership.reports import MemberView
from pyxdp_gossip.netlink.table_routes import routes_of
from pyxdp_gossip.problems import Faults
from pyxdp_gossip.session import Service

if TYPE_CHECKING:
    from pyxdp_gossip.announce.announcer import Announcer
    from pyxdp_gossip.announce.checker import Checker

EMPTY_VIEW: Final = AnnouncerView()


class Announcing:
    """Owns the announcer. Without an [announce] section, it only runs the services' own checks.

    Args:
        vrf: index of the VRF device that has the VIPs, or 0.
        log: a logger as returned by `log_of()`.

    Raises:
        HostError: the routing table cannot be read.
    """

    def __init__(self, config: Config, vrf: int, log: Any) -> None:
        self._config = config
        self._vrf = vrf
        self._log = log
        self._announcer: Announcer | None = None
        self._checker: Checker | None = None  # With [announce], this is the announcer.
        self._settings: object = None
        self._served: Sequence[Service] = config.services
        if old := withdraw_replaced(config):
            text = f"[announce] table has changed, so the routes in table {old} were removed"
            log.warning("announce table changed", text=text, table=old)
        self.change(config.announce, config.services)

    @property
    def view(self) -> AnnouncerView:
        """The current state of the announcements."""
        return self._announcer.view if self._announcer else EMPTY_VIEW

    @property
    def results(self) -> Mapping[Service, CheckResult]:
        """The state of each service that has a health check."""
        return self._checker.results if self._checker else {}

    @property
    def is_enabled(self) -> bool:
        """Whether the configuration has an [announce] section."""
        return self._announcer is not None

    @property
    def was_announced(self) -> bool:
        """Whether a VIP has a route, either from this agent or from an earlier one."""
        return any(one.metric is not None for one in self.view.announcements)

    def missing(self, *, was_ready: bool) -> str:
        """Returns the reason why a VIP is not announced although the host has joined, or "".

        A ready host does not wait for a new VIP's first checks, because all hosts reload at once.
        """
        view = self.view
        if view.route_error:
            return "its routes"
        reason = view.unhealthy_reason if view.is_failing or not was_ready else ""
        return reason and f"its proxy ({reason})"

    # ---- configuration ----

    def change(self, config: AnnounceConfig | None, services: Iterable[Service]) -> None:
        """Applies a new [announce] section or new services.

        The announced routes stay until the new announcer's health checks have a result.

        Raises:
            HostError: the routing table cannot be read; nothing was changed.
        """
        wanted = tuple(services if config else self._served)
        before, previous = self._announcer, self._checker
        settings = config, wanted, [one.check for one in wanted]
        if settings == self._settings:
            return
        # The imports are deferred because they load the asyncio and ssl modules.
        if config:
            from pyxdp_gossip.announce.announcer import Announcer

            record_table(self._config, config.table)
            self._checker = self._announcer = Announcer(
                config, wanted, self._vrf, self._log, self.view.announcements, previous
            )
            self._warn_of_foreign_routes(config.table)
        elif any(map(CHECKS_ONLY.target, wanted)):
            from pyxdp_gossip.announce.checker import Checker

            self._checker = Checker(CHECKS_ONLY, wanted, self._vrf, self._log, previous)
            self._announcer = None
        else:
            self._checker = self._announcer = None
        self._settings = settings
        if previous:
            previous.stop()
        if before:
            before.close(withdraw=not (config and config.table == before.config.table))
        if before and not config:
            record_table(self._config, None)

    def _warn_of_foreign_routes(self, table: int) -> None:
        if foreign := routes_of(table, marked=False):
            text = "; ".join(foreign_routes(len(foreign), table))
            self._log.warning("foreign routes", text=text, table=table)

    def change_services(self, services: Sequence[Service], kept: Container[Service]) -> None:
        """Checks these services, and announces their VIPs if [announce] is configured.

        Args:
            kept: the other services that stay. Without [announce], their checks continue.
        """
        self._served = [*services, *(one for one in self._served if one in kept)]
        self.change(self._announcer.config if self._announcer else None, services)

    def close(self) -> None:
        """Stops the health checks. The routes stay, even if no agent starts again."""
        if self._checker:
            self._checker.stop()

    # ---- inputs and reports ----

    def update(
        self, readiness: Readiness, *, is_synced: bool, members: Sequence[MemberView]
    ) -> None:
        """Passes the current state of this host and its peers to the announcer.

        Args:
            members: the other hosts. Their readiness matters only while a health check of this
                host's proxy fails.
        """
        if self._checker is None:
            return
        others = any(one.state.active and one.report and one.report.is_ready for one in members)
        stage = _stage(readiness, is_synced)
        self._checker.update(AnnounceInputs(stage, others, readiness.waits_for))

    def problems(self, now: int) -> Faults:
        """Returns the current faults, by problem code; `now` is in ns of CLOCK_MONOTONIC."""
        view = self.view
        found: Faults = {}
        if view.route_error:
            found |= problems.NOT_ANNOUNCED.faults(reason=view.route_error)
        failing = [one for one in view.announcements if one.is_failing]
        if failing:
            vips = abbreviate_list([one.vip for one in failing])
            is_kept = failing[0].metric == LAST_RESORT
            kind = problems.PROXY_DOWN_LAST_RESORT if is_kept else problems.PROXY_DOWN_WITHDRAWN
            found |= kind.faults(vips=vips, reason=failing[0].reason)
        if self._announcer and view.restored and now < view.restored_at + TRANSIENT_NS:
            table = self._announcer.config.table
            found |= problems.ROUTE_DELETED.faults(vips=abbreviate_list(view.restored), table=table)
        return found

    def status(self) -> list[dict[str, Any]]:
        """Returns the state of each VIP, as JSON values."""
        return [
            {"vip": str(one.vip), "metric": one.metric, "reason": one.reason}
            for one in self.view.announcements
        ]


def _stage(readiness: Readiness, is_synced: bool) -> Stage:
    if readiness.is_draining:
        return Stage.DRAINING
    if not is_synced:
        return Stage.JOINING
    return Stage.READY if readiness.may_announce else Stage.WAITING
