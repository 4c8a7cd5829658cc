# SPDX-License-Identifier: BSD-2-Clause
"""Runs the self-checks, and tracks the problems that they find."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from pyxdp_gossip.agent.health.load import Load
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.agent.problems import TRANSIENT_NS, Fault, Faults
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.gossip.membership.reports import MemberView
from pyxdp_gossip.gossip.wire.messages import Problem
from pyxdp_gossip.session import Service

Item = TypeVar("Item")


@dataclass(frozen=True, slots=True)
class HostView:
    """A snapshot of this host and its POP, which is the input of the checks.

    Attributes:
        now: in ns of CLOCK_MONOTONIC.
        members: the other hosts, in any state.
        services: this host's services.
        keys: this host's current keys, which a reload may have changed.
        table_use: how full the session tables for IPv4 and IPv6 are, in thousandths.
        synced_at: when the join ended, or None while the join is in progress.
        flood_copies: the number of hosts that get a unicast copy of each flood.
    """

    now: int
    config: Config
    members: Sequence[MemberView]
    services: Collection[Service]
    keys: Sequence[Key]
    load: Load
    table_use: tuple[int, int]
    synced_at: int | None
    flood_copies: int = 0

    @property
    def active(self) -> list[MemberView]:
        """The other hosts that may own sessions."""
        return [member for member in self.members if member.state.active]


def count_hosts(sets: Iterable[frozenset[Item]]) -> Counter[Item]:
    """Counts the hosts that have each item, given each host's set. Equal sets are read once."""
    hosts = Counter[Item]()
    for items, count in Counter(sets).items():
        hosts.update(items if count == 1 else dict.fromkeys(items, count))
    return hosts


SelfCheck = Callable[[HostView], Faults]


class HealthMonitor:
    """Keeps the list of current problems, and logs each one when it begins and when it ends.

    Args:
        host: this host's id.
        checks: each returns the faults that exist now, by problem code. If a check cannot query
            the kernel, its last result stands.
        log: a logger as returned by `log_of()`.
    """

    def __init__(self, host: int, checks: Sequence[SelfCheck], log: Logger) -> None:
        self._host = host
        self._checks = checks
        self._results: dict[SelfCheck, Faults] = {}
        self._log = log
        self._problems: dict[str, Problem] = {}
        self._transient_until: dict[str, int] = {}

    def raise_transient(self, faults: Faults, now: int, wall: float) -> None:
        """Adds a problem that an event revealed, and that the periodic checks cannot detect."""
        for code, fault in faults.items():
            self._transient_until[code] = now + TRANSIENT_NS
            self._add(code, wall, fault)

    def run(self, view: HostView, wall: float) -> list[Problem]:
        """Runs all checks, and returns the current problems, oldest first.

        Args:
            wall: the current time in seconds since 1970, recorded as the start of each new problem.
        """
        faults: Faults = {}
        for check in self._checks:
            with suppress(HostError, OSError):
                self._results[check] = check(view)
            faults |= self._results.get(check, {})
        for code, fault in faults.items():
            self._add(code, wall, fault)
        for code in [code for code in self._problems if code not in faults]:
            if view.now >= self._transient_until.get(code, 0):
                self._remove(code)
        return sorted(self._problems.values(), key=lambda problem: problem.since)

    def _add(self, code: str, wall: float, fault: Fault) -> None:
        known = self._problems.get(code)
        about = self._host if fault.host is None else fault.host
        if known is None:
            self._log.warning(
                "problem",
                text=str(fault),
                code=code,
                problem=code,
                **({"peer": about} if about != self._host else {}),
            )
        self._problems[code] = Problem(
            code, fault.text, fault.remedy, known.since if known else wall, about
        )

    def _remove(self, code: str) -> None:
        self._transient_until.pop(code, None)
        about = self._problems.pop(code).host
        self._log.info(
            "problem over", code=code, **({"peer": about} if about != self._host else {})
        )
