# SPDX-License-Identifier: BSD-2-Clause
"""Checks that the clients of services behind NAT arrive on an interface with the XDP program."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

from pyxdp_gossip.agent.context import AgentContext
from pyxdp_gossip.agent.health.host_checks import SESSIONS_MIN, clients_unseen
from pyxdp_gossip.agent.problems import Faults
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.event_records import EventRecord, session_in
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.units import NS_PER_S

INTERVAL_NS: Final = 10 * NS_PER_S
# A resync hides the evidence until new connections open, so the problem outlasts it by this time.
HOLD_NS: Final = 300 * NS_PER_S
ROUTE_LOOKUPS_MAX: Final = 32


class NatIngressCheck:
    """Looks for connections that stay open in conntrack, although XDP has never reported them.

    Args:
        sample: returns struct xg_event records of such connections, given the time.
        vrf: index of the VRF device through which clients are reached, or 0.
    """

    def __init__(
        self, context: AgentContext, sample: Callable[[int], list[bytes]], vrf: int
    ) -> None:
        self._context = context
        self._sample = sample
        self._vrf = vrf
        self._last: set[bytes] = set()
        self._due_at = self._expires_at = self._slot = self._index = 0

    def problems(self, now: int) -> Faults:
        """Returns the current faults, by problem code; `now` is in ns."""
        if now >= self._due_at:
            self._due_at = now + INTERVAL_NS
            try:
                unseen = self._unseen(now) if netlink.has_dnat_rules() else []
            except HostError:  # The next check retries it.
                unseen = []
            if len(unseen) >= SESSIONS_MIN:
                (self._slot, self._index), self._expires_at = unseen[0], now + HOLD_NS
        if now < self._expires_at and self._slot in self._context.services:
            return clients_unseen(self._context.dataplane, self._index)
        return {}

    def _unseen(self, now: int) -> list[tuple[int, int]]:
        """Returns the slot and the interface index of each client that XDP cannot see."""
        records, before = self._sample(now), self._last
        self._last = set(map(session_in, records))
        lasting = (EventRecord.unpack(record) for record in records if session_in(record) in before)
        services, dataplane = self._context.services, self._context.dataplane
        routes = [
            (
                record.slot,
                netlink.gateway_ifindex(record.client, services[record.slot].vip, self._vrf),
            )
            for record in islice(lasting, ROUTE_LOOKUPS_MAX)
        ]
        # br_netfilter translates a packet before the bridge's XDP program runs.
        seen = {
            0,
            *(uplink.link.index for uplink in dataplane.uplinks if uplink.device.kind != "bridge"),
        }
        return [(slot, index) for slot, index in routes if index not in seen]
