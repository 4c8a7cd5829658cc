# SPDX-License-Identifier: BSD-2-Clause
"""Collects the status and the counters of an agent's parts."""

from __future__ import annotations

import time
from dataclasses import asdict
from typing import Any

from pyxdp_gossip.agent.health.status import status_of
from pyxdp_gossip.agent.runtime.parts import Parts
from pyxdp_gossip.dataplane.runtime.arrivals import named_sources
from pyxdp_gossip.gossip.events import Synced


def collect_status(parts: Parts) -> dict[str, Any]:
    """Returns the status of this host and of the whole POP, as JSON values."""
    now = time.monotonic_ns()
    parts.serving.update(now, is_urgent=True)
    view, problems = parts.health.run_checks(now)
    states = parts.network.peers.states
    status = status_of(view, problems, parts.serving, parts.dataplane, states)
    verdict, slots = parts.serving.drain_verdict(), parts.context.slots
    for service, keys in zip(view.services, status["services"], strict=True):
        keys |= parts.hand_off.status_of(service)
        keys["only_here"] = slots[service] in verdict.only_here
    return {
        **status,
        "arrivals": dict(parts.arrivals.counts),
        "sources": named_sources(parts.dataplane.maps.arrivals, now),
        "sessions": _count_sessions(parts),
        "takers": list(verdict.takers),
        "clients_udp": len(parts.sessions.udp),
        "interfaces": parts.network.underlay.report()["interfaces"],
        "announced": parts.serving.announced(),
        "warnings": parts.health.settings_check.warnings(now),
    }


def _count_sessions(parts: Parts) -> int:
    """Counts this host's sessions, without those of the checks, for which no drain must wait."""
    checks = parts.serving.announcing.sessions() if parts.serving.is_draining else ()
    return parts.sessions.count - sum(map(parts.sessions.lookup.is_open_here, checks))


def collect_counters(parts: Parts, synced: Synced | None) -> dict[str, Any]:
    """Returns all counters, as JSON values."""
    plane, states = parts.dataplane, parts.network.peers.states
    return {
        "host": parts.context.config.host.id,
        "mode": plane.forwarding,
        "attached": plane.mode,
        **parts.network.underlay.report(),
        "synced": synced is not None and not synced.partial,
        "members": {str(host): state.value for host, state in states.items()},
        "dataplane": plane.reports.statistics().as_dict(),
        "gossip": asdict(parts.core.counters),
        "socket": asdict(parts.network.gossip.counters),
        "table": {"v4": len(plane.table4), "v6": len(plane.table6)},
        "services": {str(one): asdict(found) for one, found in plane.reports.outcomes().items()},
    }
