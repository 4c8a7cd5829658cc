# SPDX-License-Identifier: BSD-2-Clause
"""Finds the listeners that are bound to a device on which no forwarded packet arrives."""

from __future__ import annotations

from pyxdp_gossip.agent.dataplane.dataplane import Dataplane
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux.netlink.listeners import Listeners
from pyxdp_gossip.session import Service


def bound_elsewhere(
    dataplane: Dataplane, before: frozenset[Service] = frozenset()
) -> frozenset[Service]:
    """Returns the services whose listeners do not get the packets that other hosts forward here."""
    listeners = Listeners(service.port for service in dataplane.settings.services)
    names = dataplane.settings.config.host.uplinks
    try:
        return frozenset(
            service
            for service in dataplane.settings.services
            if listeners.has_bound(service.protocol)
            and any(
                listeners.bound_elsewhere(service, uplink.link, names)
                for uplink in dataplane.uplinks
            )
        )
    except HostError:  # The next check retries the query.
        return before
