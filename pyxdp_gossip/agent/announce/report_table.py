# SPDX-License-Identifier: BSD-2-Clause
"""Arranges the peers' reports by service, so that the policy needs no loop over both."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import cached_property

from pyxdp_gossip.agent.announce.facts import ServiceFacts, ServiceState, ServingFacts

Candidate = tuple[ServingFacts, bool]
"""The report of a peer that might replace this host, and whether its agent runs."""


class ReportTable:
    """A matrix of states, with a row for each distinct candidate and a column for each slot.

    Most reports are equal. But while a check begins to fail everywhere, each may be different.
    """

    def __init__(self, candidates: Iterable[Candidate]) -> None:
        self._candidates = list(set(candidates))
        self._width = max((len(report.states) for report, _ in self._candidates), default=0)
        self._cells = b"".join(
            [report.states.ljust(self._width, b"\0") for report, _ in self._candidates]
        )

    @cached_property
    def _without_slot(self) -> bytes:
        return bytes(report.state(None) for report, _ in self._candidates)

    @cached_property
    def _flags(self) -> list[tuple[bool, bool]]:
        return [(report.is_draining, is_running) for report, is_running in self._candidates]

    def states(self, service: ServiceFacts) -> bytes:
        """Returns each candidate's `ServiceState` of a service."""
        if service.slot is None:
            return self._without_slot
        if service.slot >= self._width:
            return bytes(len(self._candidates))
        return self._cells[service.slot :: self._width]

    def distinct(self, services: Iterable[ServiceFacts]) -> Collection[Candidate]:
        """Returns the candidates that differ in these services, in draining or in running."""
        rows = zip(self._flags, *map(self.states, services), strict=True)
        return dict(zip(rows, self._candidates, strict=True)).values()

    def with_all(self, services: Iterable[ServiceFacts], least: ServiceState) -> list[Candidate]:
        """Returns the candidates on which each of these services has at least this state."""
        rows = zip(self._candidates, *set(map(self.states, services)), strict=True)
        return [row[0] for row in rows if min(row[1:], default=least) >= least]

    def serving_any(self, services: Iterable[ServiceFacts]) -> set[ServingFacts]:
        """Returns the reports in which one of these services is SERVING."""
        rows = zip(self._candidates, *set(map(self.states, services)), strict=True)
        return {row[0][0] for row in rows if ServiceState.SERVING in row[1:]}
