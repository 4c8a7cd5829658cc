# SPDX-License-Identifier: BSD-2-Clause
"""Converts the peers' gossip to the reports that the policy takes. This module does no I/O."""

from __future__ import annotations

from pyxdp_gossip.agent.announce.facts import Peer, ServingFacts
from pyxdp_gossip.agent.problems import NO_DESCRIPTORS
from pyxdp_gossip.gossip.membership.reports import MemberView
from pyxdp_gossip.gossip.state.member import AGENT_RUNNING


def _is_up_to_date(member: MemberView) -> bool:
    """Returns whether a peer would report a change. Without descriptors, it cannot notice one."""
    codes = (problem.code for problem in (member.report.details if member.report else ()))
    return member.state in AGENT_RUNNING and NO_DESCRIPTORS.code not in codes


def peer_of(member: MemberView, request: int) -> Peer:
    """Converts one member. `request` numbers this host's pending drain, or is 0."""
    is_running, serving = _is_up_to_date(member), member.serving
    if serving is None:
        return Peer(member.host, None, is_running)
    report = ServingFacts(
        serving.states,
        is_available=serving.is_available,
        is_ready=serving.is_ready,
        is_draining=serving.is_draining,
        wants_drain=bool(serving.request),
    )
    return Peer(member.host, report, is_running, is_current=request in (0, serving.reply_to))
