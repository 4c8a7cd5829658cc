# SPDX-License-Identifier: BSD-2-Clause
"""Decides how long a fault must last before this host gives way. This module does no I/O.

Suppose that all hosts reload their firewall, which removes a DNAT rule for a second. The first host
to notice still has its peers' reports from before the reload. If it acted at once, it would give
way to hosts that have the same fault, and so would the next one. So a host reports what it observes
at once, but `policy.decide` acts only on the facts that have passed through `Debouncer`. By then a
short fault is over, and the peers have reported a longer one.

    fault                                         counts after
    a check fails                                 `fall` checks, which rise_fall.py counts
    a service refuses connections                 LOST_AFTER_NS, or when its check goes down
    no address, route or rule delivers a VIP      LOST_AFTER_NS
    the host lacks its address or its routes      LOST_AFTER_NS

The end of a fault counts at once. So does a fault where there is nothing to withdraw, so that a
host that boots without its VIP is never announced, and one that a new agent finds, so that a
restart hides no fault. The remaining facts are the operator's orders, the settings and the state of
the join. tests/unit/agent/announce/test_debounce.py fails for a new fact until it is either
delayed here or listed as one of those.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from dataclasses import replace
from typing import Final

from pyxdp_gossip.agent.announce.facts import Facts, ServiceFacts
from pyxdp_gossip.agent.announce.policy import Decision, Marker, Route

LOST_AFTER_NS: Final = 5_000_000_000
"""This outlasts the reload of a firewall or a network manager, and each peer's next poll."""

HOST_LACKS: Final = "missing"


def _refusal(service: ServiceFacts) -> Hashable:
    return service.vip, service.slot


class Debouncer:
    """Hides each fault until it has lasted. Times are in ns of any clock."""

    def __init__(self) -> None:
        self._pending: dict[Hashable, int] = {}  # When each hidden fault was first observed.
        self._lasting: set[Hashable] = set()
        self._were_down: set[Hashable] = set()
        self._observed: Facts | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether a fault is hidden. The caller should then observe often, to notice its end."""
        return bool(self._pending)

    def lasting(
        self,
        observed: Facts,
        before: Decision,
        now: int,
        observed_at: Callable[[int | None], int],
    ) -> Facts:
        """Returns the facts without the faults that may still be short.

        Args:
            before: The previous decision, which shows what there is to withdraw.
            observed_at: Returns when the facts about a service's slot were last read, or with None
                the other facts. A fault does not grow older while the kernel is not read.
        """
        if observed == self._observed and not self._pending:
            return observed
        is_starting = self._observed is None or not self._observed.is_synced
        self._observed = observed
        lasting, pending = set(), {}
        for fault, slot, counts_at_once in self._faults(observed, before):
            since = self._pending.get(fault, now)
            has_lasted = fault in self._lasting or observed_at(slot) - since >= LOST_AFTER_NS
            if has_lasted or counts_at_once or is_starting:
                lasting.add(fault)
            else:
                pending[fault] = since
        self._lasting, self._pending = lasting, pending
        self._were_down = {_refusal(service) for service in observed.services if service.is_down}
        return self._without_pending(observed) if pending else observed

    def _faults(
        self, facts: Facts, before: Decision
    ) -> Iterator[tuple[Hashable, int | None, bool]]:
        """Yields each fault, its service's slot, and whether it needs no time to count."""
        if facts.missing:
            yield HOST_LACKS, None, before.ready_file is not Marker.PRESENT
        for service in facts.services:
            is_withdrawn = before.routes.get(service.vip, Route()).metric is None
            if service.lacks_vip:
                yield service.vip, None, is_withdrawn
            if not service.accepts:
                goes_down = service.is_down and _refusal(service) not in self._were_down
                yield _refusal(service), service.slot, is_withdrawn or goes_down

    def _without_pending(self, facts: Facts) -> Facts:
        hidden = self._pending
        services = tuple(
            replace(
                service,
                accepts=service.accepts or _refusal(service) in hidden,
                lacks_vip=service.lacks_vip and service.vip not in hidden,
            )
            for service in facts.services
        )
        missing = "" if HOST_LACKS in hidden else facts.missing
        return replace(facts, services=services, missing=missing)
