# SPDX-License-Identifier: BSD-2-Clause
"""Decides when a session table grows, and to which size."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from pyxdp_gossip._native import buckets_for
from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.dataplane.maps.table_memory import BUCKET_BYTES, memory_limit
from pyxdp_gossip.agent.dataplane.table_growth import STEP_S
from pyxdp_gossip.config.config import SESSIONS_MAX
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.units import NS_PER_MS, NS_PER_S

GROW_AT: Final = 0.8
"""A table grows when the open sessions exceed this share of the number that it is sized for.

It can take 45 % more sessions than that before it refuses any, which leaves time for the growth.
"""
HEADROOM: Final = 2  # The new table is sized for this multiple of the open sessions.
STEP_MIN: Final = 1.25  # The smallest growth that `SessionTable.begin_growth` accepts.
RETRY_NS: Final = 30 * NS_PER_S
# A growth for a join waits until the announced sessions have stopped rising, because a large POP's
# members appear over a second. They count as steady after this time within this factor.
STEADY_NS: Final = 150 * NS_PER_MS
STEADY_FACTOR: Final = 1.05
PREFAULT_SLOTS_MIN: Final = 1 << 21  # A smaller table has at most 16 huge pages to fault in.
SAMPLE_MIN: Final = 100  # This many sessions show the share of each address family.


def larger_size(family: int, sessions: int, buckets: Mapping[int, int], limit: int) -> int | None:
    """Returns the buckets to which a table should grow, or None if the limit forbids a growth.

    Args:
        sessions: the open sessions that the table should hold.
        buckets: the present size of each table, by address family.
        limit: the bytes that all tables together may use.
    """
    others = sum(count * BUCKET_BYTES[other] for other, count in buckets.items() if other != family)
    allowed = (limit - others) // BUCKET_BYTES[family] & ~1
    size = min(buckets_for(min(HEADROOM * sessions, SESSIONS_MAX)), allowed)
    return size if size >= STEP_MIN * buckets[family] else None


class TableSizes:
    """Grows the tables whose size the configuration leaves open. Times are in ns.

    Args:
        announced: returns the number of sessions that all hosts together have announced.
    """

    def __init__(self, context: AgentContext, announced: Callable[[], int]) -> None:
        self._context = context
        self._dataplane = context.dataplane
        self._announced = announced
        self._refused = dict.fromkeys(context.dataplane.maps.tables, 0)
        self._paused_until = 0
        self._family = 0
        self._level = self._steady_at = 0
        self._families: set[int] = set()
        self._followed: object = None

    def check(self, now: int) -> None:
        """Starts a growth if a table needs one, and none is in progress."""
        if not self._dataplane.growth:
            self._grow_for(self._demand, now)

    def make_room(self, snapshot: int, now: int) -> bool:
        """Returns False until the tables are prepared for a snapshot of that many sessions.

        The table grows for the whole POP, so that it has to do so only once.
        """
        if self._grow_for(partial(self._expected, snapshot=snapshot), now, self._is_steady(now)):
            return False
        # The page faults of a large table would stop the agent for a second at the first datagrams.
        pause_at = time.monotonic() + STEP_S
        for family, table in self._dataplane.maps.tables.items():
            if (
                table.capacity >= PREFAULT_SLOTS_MIN
                and self._expected(family, snapshot) >= SAMPLE_MIN
            ):
                while not table._prefault():
                    if time.monotonic() >= pause_at:
                        return False
        return True

    def _is_steady(self, now: int) -> bool:
        """Returns whether the announced sessions have stopped rising."""
        if (announced := self._announced()) > STEADY_FACTOR * self._level:
            self._level, self._steady_at = announced, now + STEADY_NS
        return now >= self._steady_at

    def _grow_for(self, demand: Callable[[int], int], now: int, may_begin: bool = True) -> bool:
        """Returns whether a table must and can grow. It starts to, unless another one is growing.

        Args:
            demand: returns the number of open sessions that an address family's table should hold.
            may_begin: False postpones the start.
        """
        dataplane = self._dataplane
        if now < self._paused_until:
            return False
        for family in filter(self._context.config.table.grows, dataplane.maps.tables):
            sessions = demand(family)
            if sessions > GROW_AT * dataplane.settings.sessions_max[family] and (
                size := larger_size(
                    family, sessions, dataplane.settings.buckets, self._memory_limit()
                )
            ):
                if may_begin and not dataplane.growth:
                    self._family = family
                    dataplane.begin_growth(family, size)
                return True
        return False

    def _memory_limit(self) -> int:
        """Returns 0 while the limit is unknown, because a growth beyond it kills the process."""
        with self._context.errors.catch(HostError):
            return memory_limit()
        return 0

    def _expected(self, family: int, snapshot: int) -> int:
        """Estimates a table's open sessions, once it has what the other hosts have announced.

        Heartbeats do not count sessions by address family. So the missing sessions are divided like
        the known ones. While too few are known, each table must be able to take the next snapshot.
        """
        tables = self._dataplane.maps.tables
        here = tables[family].open_sessions
        known = sum(other.open_sessions for other in tables.values())
        missing = max(0, self._announced() - known)
        if known >= SAMPLE_MIN:
            return here + missing * here // known
        families = self._families_of_services()
        if family not in families:
            return here
        return here + (missing if len(families) == 1 else min(snapshot, missing))

    def _families_of_services(self) -> set[int]:
        if (
            self._dataplane.settings.services is not self._followed
        ):  # Each change replaces the mapping.
            self._followed = self._dataplane.settings.services
            self._families = {service.vip.version for service in self._dataplane.settings.services}
        return self._families

    def _demand(self, family: int) -> int:
        """Returns a table's open sessions, including those that it has refused.

        That happens if `_expected` was too low, or if sessions open faster than the table grows.
        All missing ones are then taken for this table's.
        """
        tables = self._dataplane.maps.tables
        table = tables[family]
        self._refused[family], before = table.refused, self._refused[family]
        if table.refused == before:
            return table.open_sessions
        missing = self._announced() - sum(other.open_sessions for other in tables.values())
        return table.open_sessions + max(0, missing)

    def advance(self, now: int) -> bool:
        """Does one step of a growth in progress, and returns whether the next one is ready."""
        dataplane = self._dataplane
        if dataplane.growth is None or dataplane.growth.is_loading or now < self._paused_until:
            return False
        try:
            if not dataplane.continue_growth():
                return True
        except (HostError, OSError) as error:
            self._paused_until = now + RETRY_NS
            self._context.errors.log_once(f"the session table cannot grow: {error}")
            return False
        sessions = dataplane.settings.sessions_max[self._family]
        self._context.log.info("table grown", family=self._family, sessions_max=sessions)
        return False
