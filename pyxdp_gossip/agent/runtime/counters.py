# SPDX-License-Identifier: BSD-2-Clause
"""Collects the counters of an agent's parts."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from pyxdp_gossip.agent.runtime.parts import AgentParts
from pyxdp_gossip.gossip.events import Synced


def collect_counters(parts: AgentParts, synced: Synced | None) -> dict[str, Any]:
    """Returns all counters, as JSON values."""
    dataplane, states = parts.dataplane, parts.network.peers.states
    return {
        "host": parts.context.config.host.id,
        "mode": dataplane.forwarding,
        "attached": dataplane.mode,
        **parts.network.underlay.report(),
        "synced": synced is not None and not synced.partial,
        "members": {str(host): state.value for host, state in states.items()},
        "dataplane": dataplane.reports.totals(),
        "gossip": asdict(parts.core.counters),
        "socket": asdict(parts.network.gossip.counters),
        "table": {"v4": len(dataplane.table4), "v6": len(dataplane.table6)},
        "services": {
            str(service): asdict(found) for service, found in dataplane.reports.outcomes().items()
        },
    }
