# SPDX-License-Identifier: BSD-2-Clause
"""Collects the status and the counters of an agent's parts."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from pyxdp_gossip.agent.health.status import status_of
from pyxdp_gossip.agent.runtime.parts import Parts
from pyxdp_gossip.dataplane.maps.arrivals import named_sources
from pyxdp_gossip.gossip.events import (
    MemberState,
    Synced,
)
from pyxdp_gossip.gossip.wire.messages import Problem
from pyxdp_gossip.problems import NO_LISTENER, PROXY_DOWN


def collect_status(parts: Parts) -> dict[str, Any]:
    """Returns the status of this host and of the whole POP, as JSON values."""
    now = time.monotonic_ns()
    view, problems = parts.health.run_checks(now)
    states = parts.network.peers.states
    status = status_of(view, problems, parts.health.readiness, parts.dataplane, states)
    ready = [
        (one.host, frozenset(one.services), _unserved(one.report.details if one.report else None))
        for one in view.active
        if one.state is MemberState.ALIVE and (one.report is None or one.report.is_ready)
    ]
    unserved_here = _unserved(problems)
    for service, keys in zip(view.services, status["services"], strict=True):
        keys |= parts.hand_off.status_of(service)
        name = keys["service"]
        keys["only_here"] = (
            name not in unserved_here
            and parts.hand_off.may_serve(view.config.host.id, service)
            and not any(
                service in services
                and name not in unserved
                and parts.hand_off.may_serve(host, service)
                for host, services, unserved in ready
            )
        )
    return {
        **status,
        "arrivals": dict(parts.arrivals.counts),
        "sources": named_sources(parts.dataplane.maps.arrivals, now),
        "sessions": parts.sessions.count,
        "clients_udp": len(parts.sessions.udp),
        "interfaces": parts.network.underlay.report()["interfaces"],
        "announced": parts.health.announcing.status(),
        "warnings": parts.health.settings_check.warnings(now),
    }


def _unserved(problems: Iterable[Problem] | None) -> set[str]:
    """Returns the services that a host reports as down. Every release names them in the text."""
    down = (one.text for one in problems or () if one.code in (NO_LISTENER.code, PROXY_DOWN.code))
    return {name for text in down for name in re.findall(r"(?:tcp|udp) \S+:\d+", text)}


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
