# SPDX-License-Identifier: BSD-2-Clause
"""Adapts the gossip core to a host that has joined long ago, but has only one peer."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from pyxdp_gossip._native import OwnershipLog, OwnerStates, SessionTable, buckets_for
from pyxdp_gossip.agent.announce.facts import ServiceState
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.gossip.core import GossipCore, LocalHost
from pyxdp_gossip.gossip.events import OffersUpdated, ServingUpdated
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.messages import Accusation, Members, ServingReport
from pyxdp_gossip.popbox import names

SPARE_SESSIONS: Final = 20_000  # The room for the peer's sessions, and for those that linger.


class StandInCore(GossipCore):
    """The core of a ready host that serves all services of `config`, with room for `sessions`."""

    def __init__(self, host: int, config: Config, sessions: int, now: int) -> None:
        gossip, services = config.gossip, dict(enumerate(config.services))
        address = ip_address(names.host_address(host).ipv4)
        owners = OwnerStates()
        owners.activate(host)
        table4 = SessionTable(4, buckets_for(sessions + SPARE_SESSIONS), owners)
        table6 = SessionTable(6, buckets_for(1), owners)
        super().__init__(
            LocalHost(host, address, config.dataplane.tunnel_port, services),
            Envelope(host, time.time_ns(), secrets.randbits(64), keys=gossip.keys),
            log=OwnershipLog(table4, table6, host),
            owners=owners,
            tables={4: table4, 6: table6},
            # The announcements of the services have backed off completely.
            timing=replace(gossip.timing, services_ms=gossip.timing.services_most_ms),
            wall_offset=time.time_ns() - now,
            now=now,
        )
        del self._sections._handlers[Members]  # A member list would introduce the other stand-ins.
        self._parts.join.end(synced=True)
        states = bytes([ServiceState.SERVING]) * len(services)
        serving = ServingReport(states, is_available=True, is_ready=True, is_draining=False)
        self.handle_event(OffersUpdated(frozenset(services)), now)
        self.handle_event(ServingUpdated(serving), now)

    def has_snapshot_of(self, host: int) -> bool:
        """Returns whether all sessions of a peer have arrived."""
        member = self._parts.members.get(host)
        return member is not None and member.has_snapshot

    def accuse(self, hosts: Sequence[int]) -> None:
        """Accuses other stand-ins, which the failure detector does not monitor."""
        for host in hosts:
            self._parts.failure_detector._accuse(None, Accusation(host, 0))
