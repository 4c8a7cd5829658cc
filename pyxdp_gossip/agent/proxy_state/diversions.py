# SPDX-License-Identifier: BSD-2-Clause
"""Finds, on demand, the VIPs that a route may lead to TPROXY or to a container."""

from __future__ import annotations

from collections.abc import Set
from contextlib import suppress
from typing import Final

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.cpu_budget import CpuBudget
from pyxdp_gossip.linux.netlink.routes import host_routes
from pyxdp_gossip.linux.netlink.table_routes import diverted_prefixes

READ_SHARE: Final = 1 / 50
"""Reads take at most this share of the agent's time.

A host may have hundreds of policy tables, and a network that changes many times a second.
"""


class Diversions:
    """Caches what the policy tables and the host routes show. Times are in ns of CLOCK_MONOTONIC.

    Args:
        vrf: index of the VRF device through which packets arrive, or 0.
    """

    def __init__(self, vrf: int) -> None:
        self._vrf = vrf
        self._vips: Set[Address] = frozenset()
        self._undiverted: frozenset[Address] = frozenset()
        self._is_current = True
        self._read_at = 0
        self._budget = CpuBudget(READ_SHARE)

    def on_network_changed(self, vips: Set[Address]) -> None:
        """Makes the next query read the routes of these VIPs again."""
        self._vips, self._is_current = vips, False

    def undiverted(self, vips: Set[Address], now: int) -> frozenset[Address]:
        """Returns those of the VIPs that no such route was found to cover at the last read."""
        if vips and not self._is_current and self._budget.allows(now):
            with self._budget.spend(now), suppress(HostError, OSError):  # A later query retries.
                self._read(now)
        return self._undiverted.intersection(vips)

    def known_at(self, now: int) -> int:
        """Returns when the result of `undiverted` was last known to be true."""
        return now if self._is_current else self._read_at

    def _read(self, now: int) -> None:
        prefixes = diverted_prefixes()
        others = {vip for vip in self._vips if not any(vip in prefix for prefix in prefixes)}
        self._undiverted = frozenset(others.difference(host_routes(others, self._vrf)))
        self._is_current, self._read_at = True, now
