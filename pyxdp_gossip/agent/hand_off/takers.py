# SPDX-License-Identifier: BSD-2-Clause
"""Chooses the hosts that get a service's new connections. This module does no I/O."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from itertools import islice

from pyxdp_gossip.agent.hand_off.evidence import Evidence
from pyxdp_gossip.agent.hand_off.suspension import Taker
from pyxdp_gossip.agent.network.peers import Fit
from pyxdp_gossip.forward.hand_off import TAKERS_MAX


class Takers:
    """Tracks the other hosts' offers, and the services whose takers may have changed.

    Args:
        host: this host's id.

    Attributes:
        changed: the slots whose takers must be chosen again. The caller empties the set.
    """

    def __init__(self, host: int) -> None:
        self._host = host
        self._offers: dict[int, frozenset[int]] = {}
        self._paths: dict[int, Fit] = {}
        self.changed: set[int] = set()

    def set_offers(self, host: int, slots: frozenset[int]) -> None:
        """Sets the services that a host offers."""
        self.changed |= slots ^ self._offers.pop(host, frozenset())
        if slots:
            self._offers[host] = slots

    def set_usable(self, paths: Mapping[int, Fit]) -> None:
        """Sets the hosts that are alive and reachable, each with the size of its path."""
        for host, _ in paths.items() ^ self._paths.items():
            self.changed |= self._offers.get(host, frozenset())
        # A rule holds only the first takers. Each host begins with its own successor, so that all
        # hosts of a large POP get a share.
        order = sorted(paths, key=lambda host: (host < self._host, host))
        self._paths = {host: paths[host] for host in order}

    def offering(self, slot: int, fit: Fit = Fit.NO) -> Iterator[int]:
        """Yields the usable hosts that offer a service, and whose path is at least this good."""
        paths, offers = self._paths.items(), self._offers
        return (host for host, path in paths if path >= fit and slot in offers.get(host, ()))

    def choose(self, slot: int, here: Evidence, suspended: Container[Taker]) -> list[int]:
        """Returns a service's takers.

        If this host would fail the connections, a suspended taker or a narrow path is better than
        none. So forged SYNs, which also get no reply, cannot end the hand-off.
        """
        trusted = (
            one for one in self.offering(slot, _needed(here)) if (slot, one) not in suspended
        )
        takers = list(islice(trusted, TAKERS_MAX))
        if here.is_broken and not takers:
            return list(islice(self.offering(slot), TAKERS_MAX))
        return takers

    def are_all_narrow(self, slot: int, here: Evidence) -> bool:
        """Returns whether some hosts offer a service, but the paths to all are too small."""
        is_offered = next(self.offering(slot), None) is not None
        return is_offered and next(self.offering(slot, _needed(here)), None) is None


def _needed(here: Evidence) -> Fit:
    return Fit.CLAMPED if here.needs_listener else Fit.ALWAYS
