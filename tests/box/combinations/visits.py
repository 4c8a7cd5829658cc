# SPDX-License-Identifier: BSD-2-Clause
"""Connects new clients during a play, and checks which hosts they open on."""

from __future__ import annotations

import re
import socket
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from tests.box.combinations.pop import Pop
from tests.box.situations.events.hand_off import expect_status
from tests.box.situations.events.hosts import paused_proxies
from tests.box.situations.traffic.visitors import Visitor, Visitors

FIRST_PORTS: Final = range(3000, 3150)  # Each further group has the next ports.


def _hands_off(pop: Pop, host: int) -> bool:
    """Returns whether hand-off.md promises that other hosts take this one's new clients."""
    keys = pop.stage.settings[host]["dataplane"]
    is_on = bool(keys["hand_off"]) and keys.get("forward") != "observe"
    is_unnoticed = pop.hides_listener and host in pop.stage.gone
    return is_on and pop.has_agent(host) and not is_unnoticed


def _web_service(status: dict[str, Any]) -> dict[str, Any]:
    return next(
        service for service in status["services"] if re.fullmatch("tcp .*:80", service["service"])
    )


def _hand_off_problems(status: dict[str, Any]) -> set[str]:
    return {
        problem["code"] for problem in status["problems"] if problem["code"].startswith("hand_off")
    }


def _has_settled(pop: Pop, status: dict[str, Any]) -> bool:
    """Returns whether the web service has a taker, or the agent reports why it has none.

    The expected problem of another port is no such report.
    """
    service = _web_service(status)
    is_reported = bool(_hand_off_problems(status) - pop.true_problems)
    return bool(service.get("takers")) or service["forward"] == "observe" or is_reported


def _measure_segments(visitors: Sequence[Visitor]) -> None:
    """Records the segment sizes for the comparison of the plays."""
    for visitor in visitors:
        if visitor.host is not None:
            visitor.outcome.segment_bytes = visitor.socket.getsockopt(
                socket.SOL_TCP, socket.TCP_MAXSEG
            )


def arrive(pop: Pop, name: str, paused: Sequence[int] = ()) -> None:
    """Connects a group of visitors, while the proxies of some hosts may pause.

    If all hosts are in service, each visitor must open on the same host as without agents.
    """
    stage, shift = pop.stage, len(pop.visitors) * len(FIRST_PORTS)
    avoided = pop.out_of_service.intersection(pop.next_hops)
    handing_off = {host for host in avoided if _hands_off(pop, host)}
    for host in handing_off:
        # A host that only observes takes no client. The refused visitors then need a report.
        others = filter(pop.has_agent, set(pop.next_hops) - avoided)
        settings = {_web_service(pop.box.status(other))["forward"] for other in others}
        if settings != {"observe"}:
            expect_status(stage, host, partial(_has_settled, pop), "taker")
            pop.hand_off_problems[host] = _hand_off_problems(pop.box.status(host))
    ports = [port + shift for port in FIRST_PORTS]
    with paused_proxies(stage, paused):
        group = Visitors(name, stage.box.client_namespace(1), ports, family=pop.family)
    group.request()
    pop.visitors.append(group)
    _measure_segments(group.members)
    for member in group.members:
        stage.outcomes.append(member.outcome)
        member.outcome.host = member.host
        member.outcome.owner = None if avoided or pop.rewrites_ports else member.host
        is_refused = member.host is None and handing_off == avoided
        if is_refused or member.host in handing_off:
            pop.misplaced[name if is_refused else f"hand-offs of {name}"] += 1


def leave(pop: Pop) -> None:
    """Sends a last request on each visitor's connection."""
    for group in pop.visitors:
        group.request()
        group.close()
