# SPDX-License-Identifier: BSD-2-Clause
"""Chooses the hosts that get a service's new connections. This module does no I/O."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

from pyxdp_gossip._native import TAKERS_MAX
from pyxdp_gossip.agent.hand_off.suspension import Taker
from pyxdp_gossip.agent.network.peers import Fit
from pyxdp_gossip.agent.serving.evidence import Evidence

AVOIDED_AFTER: Final = 10
"""An idle host counts as avoided after this many housekeepings with new clients on this host.

On a busy host that takes 2.5 seconds. If the router treats both hosts alike, the chance is at
most 2 ** -AVOIDED_AFTER.
"""
NOTHING: Final = frozenset[int]()


class Choice(NamedTuple):
    """A service's takers. The last choice only gets connections that would fail on this host."""

    preferred: list[int]
    last_choice: list[int]


class Takers:
    """Tracks the other hosts' offers, and the services whose takers may have changed.

    A listener does not prove that a host serves clients: its proxy may answer with errors, or its
    firewall with resets. Somebody has then usually taken it out of the router. So a host is
    preferred only once it gets clients, and until the router avoids it. Where no host gets
    clients, nothing changes.

    Args:
        host: this host's id.

    Attributes:
        changed: the slots whose takers must be chosen again. The caller empties the set.
    """

    def __init__(self, host: int) -> None:
        self._host = host
        self._offers: dict[int, frozenset[int]] = {}
        self._active: dict[int, frozenset[int]] = {}  # The offers that are not idle.
        # By slot: the hosts that have become idle, each with its countdown from AVOIDED_AFTER.
        self._countdowns: dict[int, dict[int, int]] = {}
        self._paths: dict[int, Fit] = {}
        self.changed: set[int] = set()

    def set_offers(self, host: int, slots: frozenset[int], idle: frozenset[int] = NOTHING) -> None:
        """Sets the services that a host offers, and those for which it gets no new clients."""
        active, was_active = slots - idle, self._active.pop(host, NOTHING)
        self.changed |= (slots ^ self._offers.pop(host, NOTHING)) | (active ^ was_active)
        for slot in was_active - active:
            self._countdowns.setdefault(slot, {})[host] = AVOIDED_AFTER
        if slots:
            self._offers[host], self._active[host] = slots, active

    def on_new_clients(self, slots: Iterable[int]) -> None:
        """Notes the services that have had new clients on this host since the last housekeeping."""
        for slot in self._countdowns.keys() & slots:
            before = self._countdowns.pop(slot)
            after = {host: left - 1 for host, left in before.items() if left > 1}
            if after:
                self._countdowns[slot] = after
            if len(after) < len(before):
                self.changed.add(slot)

    def set_usable(self, paths: Mapping[int, Fit]) -> None:
        """Sets the hosts that are alive and reachable, each with the size of its path."""
        for host, _ in paths.items() ^ self._paths.items():
            self.changed |= self._offers.get(host, NOTHING)
        # A rule holds only the first takers. Each host begins with its own successor, so that all
        # hosts of a large POP get a share.
        order = sorted(paths, key=lambda host: (host < self._host, host))
        self._paths = {host: paths[host] for host in order}

    def offering(self, slot: int, fit: Fit = Fit.NO) -> Iterator[int]:
        """Yields the usable hosts that offer a service, and whose path is at least this good."""
        paths, offers = self._paths.items(), self._offers
        return (host for host, path in paths if path >= fit and slot in offers.get(host, ()))

    def is_offered(self, slot: int, fit: Fit = Fit.NO) -> bool:
        """Returns whether `offering` yields any host."""
        return next(self.offering(slot, fit), None) is not None

    def _is_routed(self, slot: int, host: int) -> bool:
        return slot in self._active[host] or host in self._countdowns.get(slot, ())

    def choose(self, slot: int, here: Evidence, suspended: Container[Taker]) -> Choice:
        """Returns a service's takers.

        If this host would fail the connections, any taker is better than none: first one that the
        router avoids, then a suspended one or one behind a narrow path. So forged SYNs, whose
        hand-offs never succeed, cannot end the hand-off.
        """
        usable = [one for one in self.offering(slot, _needed(here)) if (slot, one) not in suspended]
        preferred = [one for one in usable if self._is_routed(slot, one)]
        others = [one for one in usable if not self._is_routed(slot, one)]
        if not usable:
            others = list(islice(self.offering(slot), TAKERS_MAX))
        if here.is_broken and not preferred:
            return Choice(others[:TAKERS_MAX], [])
        return Choice(preferred[:TAKERS_MAX], others[:TAKERS_MAX])

    def are_all_narrow(self, slot: int, here: Evidence) -> bool:
        """Returns whether some hosts offer a service, but the paths to all are too small."""
        return self.is_offered(slot) and not self.is_offered(slot, _needed(here))


def _needed(here: Evidence) -> Fit:
    return Fit.CLAMPED if here.needs_listener else Fit.ALWAYS
