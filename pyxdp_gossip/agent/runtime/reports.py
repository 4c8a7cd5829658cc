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
from pyxdp_gossip.dataplane.runtime.arrivals import named_sources
from pyxdp_gossip.gossip.events import MemberState, Synced
from pyxdp_gossip.gossip.membership.reports import MemberView
from pyxdp_gossip.gossip.wire.messages import Problem
from pyxdp_gossip.problems import NO_LISTENER, PROXY_DOWN
from pyxdp_gossip.session import Service


def collect_status(parts: Parts) -> dict[str, Any]:
    """Returns the status of this host and of the whole POP, as JSON values."""
    now = time.monotonic_ns()
    view, problems = parts.health.run_checks(now)
    states = parts.network.peers.states
    status = status_of(view, problems, parts.health.readiness, parts.dataplane, states)
    unique = _served_only_here(parts, view.services, view.active, problems)
    for service, keys in zip(view.services, status["services"], strict=True):
        keys |= parts.hand_off.status_of(service) | {"only_here": service in unique}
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


def _served_only_here(
    parts: Parts, services: Iterable[Service], peers: Iterable[MemberView], own: Iterable[Problem]
) -> set[Service]:
    """Returns the services that no ready peer serves, by its offers or else by its problems."""
    serves = parts.hand_off.serves
    down_here, unnamed_here = _unserved(own)
    left = {one for one in services if serves(one) is not False and str(one) not in down_here}
    for peer in peers:
        if not left:  # The first peer usually serves everything.
            break
        if peer.state is MemberState.ALIVE and (peer.report is None or peer.report.is_ready):
            down, unnamed = _unserved(peer.report.details if peer.report else None)
            for one in left.intersection(peer.services):
                known = serves(one, peer)
                # A peer that lacks more services than it names, and than this host, may lack any.
                if known or (known is None and str(one) not in down and unnamed <= unnamed_here):
                    left.remove(one)
    return left


def _unserved(problems: Iterable[Problem] | None) -> tuple[set[str], int]:
    """Returns the services that a host names as down, and how many more are, in any release."""
    codes = NO_LISTENER.code, PROXY_DOWN.code
    text = " ".join(one.text for one in problems or () if one.code in codes)
    unnamed = max(map(int, re.findall(r":\d+ and (\d+) more", text)), default=0)
    return set(re.findall(r"(?:tcp|udp) \S+:\d+", text)), unnamed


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
