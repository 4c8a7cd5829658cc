# SPDX-License-Identifier: BSD-2-Clause
"""Builds the short report that this host gossips, and the full result of the `status` command."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, Final

from pyxdp_gossip.agent.health.monitor import HostView
from pyxdp_gossip.agent.serving.serving import Serving
from pyxdp_gossip.dataplane.dataplane import Dataplane
from pyxdp_gossip.dataplane.maps import udp_maps
from pyxdp_gossip.forward.stats import Statistics
from pyxdp_gossip.gossip.events import MemberState
from pyxdp_gossip.gossip.membership.reports import MemberView
from pyxdp_gossip.gossip.sealing import fingerprint
from pyxdp_gossip.gossip.state.member import AGENT_RUNNING
from pyxdp_gossip.gossip.wire.messages import HostReport, Problem
from pyxdp_gossip.problems import AGENT_DOWN, AGENT_DOWN_ABOUT_THIS_HOST, HOST_DEAD, UNNAMED
from pyxdp_gossip.release import RELEASE, VERSION
from pyxdp_gossip.session import Service
from pyxdp_gossip.units import NS_PER_MS

RELEASE_NUMBERS: Final = tuple(int(part) for part in RELEASE.split(".")[:3])


def host_report(view: HostView, problems: Sequence[Problem], *, is_ready: bool) -> HostReport:
    """Builds the report that this host gossips to the others."""
    major, minor, patch = RELEASE_NUMBERS
    return HostReport(
        wall_ms=time.time_ns() // NS_PER_MS,
        strays_per_s=view.load.strays_per_s,
        table4=view.table_use[0],
        table6=view.table_use[1],
        budget=_flood_limit_use(view),
        problems=len(problems),
        is_ready=is_ready,
        release=(major, minor, patch),
        keys=fingerprint(view.keys),
        version=VERSION,
        flood_group=str(view.config.gossip.flood_group or ""),
        details=tuple(problems),
    )


def status_of(
    view: HostView,
    problems: Sequence[Problem],
    serving: Serving,
    plane: Dataplane,
    states: Mapping[int, MemberState],
) -> dict[str, Any]:
    """Describes this host and all others as JSON values.

    Args:
        states: the peers' states as the agent has applied them, by host id.
    """
    config, statistics = view.config, plane.reports.statistics()
    return {
        "host": config.host.id,
        "address": str(plane.settings.address),
        "release": ".".join(map(str, RELEASE_NUMBERS)),
        "version": VERSION,
        "ready": serving.decision.is_ready,
        "waits_for": serving.decision.waits_for,
        "draining": serving.is_draining,
        "strays_per_s": view.load.strays_per_s,
        "table": {"v4": view.table_use[0] / 1000, "v6": view.table_use[1] / 1000},
        "sessions_max": {f"v{family}": n for family, n in plane.settings.sessions_max.items()},
        "budget": _flood_limit_use(view) / 1000,
        "key": view.keys[0].id if view.keys else 0,
        "keys": [key.id for key in view.keys],
        "hand_off": plane.maps.hand_off.is_on,
        "attached": plane.mode,
        "forwarding": plane.forwarding,
        "pins": str(config.dataplane.pins),
        "members": [
            {**_member(one, states), "waiting": plane.owners.waiting(one.host)}
            for one in view.members
        ],
        "services": _services(view, plane, statistics),
        "problems": [asdict(one) for one in problems],
        "pop_problems": [
            asdict(one) for one in pop_problems(config.host.id, problems, view.members)
        ],
    }


def _flood_limit_use(view: HostView) -> int:
    """Returns how much of the rate limit for floods is in use, in thousandths."""
    if view.load.rate_limited:
        return 1000
    return min(1000, 1000 * view.load.floods_per_s // view.config.dataplane.flood_rate_pps)


def _services(view: HostView, plane: Dataplane, statistics: Statistics) -> list[dict[str, Any]]:
    served = [frozenset(member.services) for member in view.active]
    outcomes = plane.reports.outcomes()
    counts = statistics.services
    return [
        {
            "service": str(service),
            "hosts": 1 + sum(service in theirs for theirs in served),
            "of": 1 + len(served),
            **(asdict(outcomes[service]) if service in outcomes else {}),
            "forward": service.forward or "on",
            **(_sessions(plane, service) if service.sessions else {}),
            "strays": counts[service].strays,
            "misses": counts[service].misses,
        }
        for service in view.services
    ]


def _sessions(plane: Dataplane, service: Service) -> dict[str, Any]:
    slot = plane.settings.services[service]
    return {"sessions": udp_maps.resolve_auto(plane.maps.by_name, slot, service).sessions}


def _member(member: MemberView, states: Mapping[int, MemberState]) -> dict[str, Any]:
    report = member.report
    return {
        "host": member.host,
        "address": str(member.address),
        "state": states.get(member.host, member.state).value,
        "sessions": member.sessions,
        "release": ".".join(map(str, report.release)) if report else "",
        "version": report.version if report else "",
        "ready": report.is_ready if report else None,
        "strays_per_s": report.strays_per_s if report else None,
        "table": {"v4": report.table4 / 1000, "v6": report.table6 / 1000} if report else None,
        "budget": report.budget / 1000 if report else None,
        "key": member.key,
        "clock_ms": member.clock_ms,
        "problems": report.problems if report else None,
    }


def pop_problems(host: int, own: Iterable[Problem], members: Iterable[MemberView]) -> list[Problem]:
    """Returns this host's problems, followed by the other hosts' problems, without duplicates.

    Args:
        host: this host's id. A peer may report this host as down or dead, although this agent is
            running. Such a report is reworded to say that the peer receives no gossip from here.
    """
    missed = [kind.code.format(host=host) for kind in (AGENT_DOWN, HOST_DEAD)]
    found = {(one.host, one.code): one for one in own}
    for member in members:
        if member.report is None or member.state not in AGENT_RUNNING:
            continue
        report = member.report
        for one in report.details or ():
            if one.code in missed:
                text, remedy = AGENT_DOWN_ABOUT_THIS_HOST.describe(peer=member.host)
                one = replace(one, text=text, remedy=remedy)
            found.setdefault((one.host, one.code), one)
        if report.details is None and report.problems:
            text, remedy = UNNAMED.describe(count=report.problems)
            unnamed = Problem(UNNAMED.code, text, remedy, report.wall_ms / 1000, member.host)
            found[member.host, unnamed.code] = unnamed
    return list(found.values())
