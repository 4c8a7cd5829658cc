# SPDX-License-Identifier: BSD-2-Clause
"""Runs the health checks and the announcer, and reports their results."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent import problems
from pyxdp_gossip.agent.announce.facts import CheckResult
from pyxdp_gossip.agent.announce.policy import Route, routes_at_exit
from pyxdp_gossip.agent.announce.stale_routes import record_table, withdraw_replaced
from pyxdp_gossip.agent.dataplane.checks.faults import foreign_routes
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.agent.problems import TRANSIENT_NS, Faults
from pyxdp_gossip.config.announce import CHECKS_ONLY, AnnounceConfig, Target
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import HostError, abbreviate_list
from pyxdp_gossip.linux.netlink.table_routes import routes_of
from pyxdp_gossip.session import Service, Session

if TYPE_CHECKING:
    from pyxdp_gossip.agent.announce.announcer import Announcer
    from pyxdp_gossip.agent.announce.checks.checker import Checker


class Announcing:
    """Owns the announcer. Without an [announce] section, it only runs the services' own checks.

    Args:
        vrf: index of the VRF device that has the VIPs, or 0.
        log: a logger as returned by `log_of()`.

    Attributes:
        services: the services whose VIPs are announced, or None without [announce].

    Raises:
        HostError: the routing table cannot be read.
    """

    def __init__(self, config: Config, vrf: int, log: Logger) -> None:
        self._config = config
        self._vrf = vrf
        self._log = log
        self._announcer: Announcer | None = None
        self._checker: Checker | None = None  # With [announce], this is the announcer.
        self._settings: object = None
        self.services: Sequence[Service] | None = None
        self._replaced: dict[int, Announcer] = {}  # By table, until its routes are withdrawn.
        if old := withdraw_replaced(config):
            text = f"[announce] table has changed, so the routes in table {old} were removed"
            log.warning("announce table changed", text=text, table=old)
        self.change(config.announce, config.services)

    @property
    def routes(self) -> Mapping[Address, Route]:
        """The route of each VIP, from this agent or from an earlier one."""
        return self._announcer.routes if self._announcer else {}

    @property
    def results(self) -> Mapping[Service, CheckResult]:
        """The state of each service that has a health check."""
        return self._checker.results if self._checker else {}

    @property
    def is_enabled(self) -> bool:
        """Whether the configuration has an [announce] section."""
        return self._announcer is not None

    @property
    def if_all_fail(self) -> str | None:
        """That key of [announce], or None without the section."""
        return self._announcer.config.if_all_fail if self._announcer else None

    @property
    def missing(self) -> str:
        """Names the routes if they cannot be installed, or is ""."""
        return "its routes" if self._announcer and self._announcer.lacks_route else ""

    def target(self, service: Service) -> Target | None:
        """Returns the target of a service's health check, if it has one."""
        return self._checker.targets.get(service) if self._checker else None

    def sessions(self) -> set[Session]:
        """Returns the connections of the latest checks, which may still be open."""
        return self._checker.sessions() if self._checker else set()

    # ---- configuration ----

    def change(
        self,
        config: AnnounceConfig | None,
        services: Iterable[Service],
        pause: Callable[[], None] = lambda: None,
    ) -> None:
        """Applies a new [announce] section or new services.

        The announced routes stay until the new announcer's health checks have a result. Those of
        another table stay until `withdraw_old_tables`. `pause` is passed to `Checker.stop`.

        Raises:
            HostError: the routing table cannot be read; nothing was changed.
        """
        wanted = tuple(services)
        before, previous = self._announcer, self._checker
        settings = config, wanted, [service.check for service in wanted]
        if settings == self._settings:
            return
        if before and not config:
            routes_of(before.config.table)  # Refuse now if the withdrawal's query would fail.
        uplinks = self._config.host.uplinks
        # The imports are deferred because they load the asyncio and ssl modules.
        if config:
            from pyxdp_gossip.agent.announce.announcer import Announcer

            self._warn_of_foreign_routes(config.table)
            self._checker = self._announcer = Announcer(
                config, wanted, self._vrf, self._log, previous, uplinks
            )
            record_table(self._config, config.table)
        elif any(map(CHECKS_ONLY.target, wanted)):
            from pyxdp_gossip.agent.announce.checks.checker import Checker

            self._checker = Checker(CHECKS_ONLY, wanted, self._vrf, self._log, previous, uplinks)
            self._announcer = None
        else:
            self._checker = self._announcer = None
        self._settings, self.services = settings, wanted if config else None
        if previous:
            previous.stop(pause)
        if before:
            self._replaced[before.config.table] = before
        if config:
            self._replaced.pop(config.table, None)

    def withdraw_old_tables(self) -> None:
        """Removes the routes from the tables that [announce] no longer names.

        Raises:
            HostError: the kernel refused; the next call tries again.
        """
        for table in tuple(self._replaced):
            try:
                self._replaced[table].close(withdraw=True)
            except HostError as error:
                raise HostError(
                    f"the settings were applied, but table {table} still has its routes: {error}; "
                    "try again"
                ) from error
            del self._replaced[table]
            if not self._announcer:
                record_table(self._config, None)

    def _warn_of_foreign_routes(self, table: int) -> None:
        if foreign := routes_of(table, marked=False):
            text = str(foreign_routes(len(foreign), table))
            self._log.warning("foreign routes", text=text, table=table)

    def close(self, *, is_draining: bool) -> None:
        """Stops the health checks. The routes stay, even if no agent starts again."""
        if self._checker:
            self._checker.stop()
        if self._announcer:
            self._announcer.leave_behind(routes_at_exit(self.routes, is_draining=is_draining))

    # ---- inputs and reports ----

    def check_thread(self) -> None:
        """Raises RuntimeError if the thread of the health checks has failed."""
        if self._checker:
            self._checker.check_thread()

    def recheck(self) -> None:
        """Checks the failing services again at once, and ends their hold-down."""
        if self._checker:
            self._checker.recheck()

    def set_routes(self, routes: Mapping[Address, Route]) -> None:
        """Announces the VIPs with these routes."""
        if self._announcer:
            self._announcer.set_routes(routes)

    def problems(self, now: int) -> Faults:
        """Returns the faults of the routing table; `now` is in ns of CLOCK_MONOTONIC."""
        announcer, found = self._announcer, Faults()
        if announcer and announcer.route_error:
            found |= problems.NOT_ANNOUNCED.faults(reason=announcer.route_error)
        if announcer and announcer.restored and now < announcer.restored_at + TRANSIENT_NS:
            vips = abbreviate_list(announcer.restored)
            found |= problems.ROUTE_DELETED.faults(vips=vips, table=announcer.config.table)
        return found
