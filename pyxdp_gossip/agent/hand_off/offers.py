# SPDX-License-Identifier: BSD-2-Clause
"""Decides when this host's offers are announced, and which of them are idle.

This module does no I/O, and its times are in ns.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from pyxdp_gossip.gossip.events import OffersUpdated
from pyxdp_gossip.units import NS_PER_S

IDLE_AFTER_NS: Final = 5 * NS_PER_S
# Each rarely used service becomes idle after each client, so such changes are rate-limited.
IDLE_UPDATE_INTERVAL_NS: Final = NS_PER_S


class OwnOffers:
    """An offer is idle if its service gets no new clients, and has no health check that passes.

    Attributes:
        slots: the offered services.
    """

    def __init__(self) -> None:
        self.slots = self._unchecked = frozenset[int]()
        self._last_client_at: dict[int, int] = {}
        self._announced: OffersUpdated | None = None
        self._idle_update_at = 0

    def change(self, slots: Iterable[int], checked: Iterable[int] = ()) -> None:
        """Sets the offered services, and the services whose health check passes."""
        self.slots = frozenset(slots)
        self._unchecked = self.slots.difference(checked)

    def announce_again(self) -> None:
        """Makes the next `update` return the offers even if they have not changed."""
        self._announced = None

    def on_new_clients(self, slots: Iterable[int], now: int) -> list[int]:
        """Notes the services that have had new clients, and returns those that have become idle."""
        self._last_client_at.update(dict.fromkeys(slots, now))
        idle = [slot for slot, at in self._last_client_at.items() if now - at >= IDLE_AFTER_NS]
        for slot in idle:
            del self._last_client_at[slot]
        return idle

    def update(self, now: int) -> OffersUpdated | None:
        """Returns the event for the gossip core, if the offers must be announced now."""
        offers = OffersUpdated(self.slots, self._unchecked.difference(self._last_client_at))
        before = self._announced
        if before and before.slots == offers.slots:
            if before.idle == offers.idle or now < self._idle_update_at:
                return None
            self._idle_update_at = now + IDLE_UPDATE_INTERVAL_NS
        self._announced = offers
        return offers
