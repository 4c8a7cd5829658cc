# SPDX-License-Identifier: BSD-2-Clause
"""Converts the peers' gossip to the reports that the policy takes. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from pyxdp_gossip._compat.peer_problems import unserved
from pyxdp_gossip.agent.serving.evidence import Evidence
from pyxdp_gossip.announce.facts import Peer, ServiceState, ServingFacts
from pyxdp_gossip.gossip.membership.reports import MemberView
from pyxdp_gossip.gossip.state.member import AGENT_RUNNING
from pyxdp_gossip.problems import NO_DESCRIPTORS
from pyxdp_gossip.session import Service

SENDS_SERVING: Final = (0, 4, 0)  # The first release that has the SERVING section.


def _is_up_to_date(member: MemberView) -> bool:
    """Returns whether a peer would report a change. Without descriptors, it cannot notice one."""
    codes = (problem.code for problem in (member.report and member.report.details) or ())
    return member.state in AGENT_RUNNING and NO_DESCRIPTORS.code not in codes


class PeerReports:
    """Converts the reports for one state of this host's services, which are given by slot."""

    def __init__(self, services: Mapping[int, Service], evidence: Mapping[int, Evidence]) -> None:
        self._services = services
        self._evidence = evidence
        # The states of older peers by their inputs, as of this call of `peers` and the last one.
        self._older: dict[object, bytes] = {}
        self._older_before: dict[object, bytes] = {}

    def peers(self, members: Iterable[MemberView], request: int) -> list[Peer]:
        """Returns the active members. `request` numbers this host's pending drain, or is 0."""
        self._older_before, self._older = self._older, {}
        return [self._peer(member, request) for member in members if member.state.active]

    def _peer(self, member: MemberView, request: int) -> Peer:
        is_running, serving = _is_up_to_date(member), member.serving
        if member.report.release < SENDS_SERVING if member.report else member.is_first_release:
            is_ready = not member.was_draining and (not member.report or member.report.is_ready)
            report = ServingFacts(
                self._older_states(member), is_available=is_ready, is_ready=is_ready
            )
            return Peer(member.host, report, is_running)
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

    def _older_states(self, member: MemberView) -> bytes:
        problems = (member.report and member.report.details) or ()
        named, unnamed = unserved((problem.code, problem.text) for problem in problems)
        inputs = frozenset(named), unnamed, member.offered, member.services
        if inputs not in self._older:
            states = self._older_before.get(inputs) or self._derive_states(member, named, unnamed)
            self._older[inputs] = states
        return self._older[inputs]

    def _derive_states(self, member: MemberView, named: set[str], unnamed: int) -> bytes:
        """Derives what an older peer serves from its offers, or else from its problems."""
        # A peer that lacks more services than it names, and than this host, may lack any.
        broken_here = sum(evidence.is_broken for evidence in self._evidence.values())
        may_lack_any = unnamed and len(named) + unnamed > broken_here
        states = bytearray(1 + max(self._services, default=-1))
        for slot, service in self._services.items():
            # A working service is not offered behind NAT without a check, or before a QUIC reply.
            would_offer = (
                service.protocol == "tcp"
                and service.forward != "observe"
                and self._evidence[slot].is_working
            )
            if member.offered is not None and (would_offer or slot in member.offered):
                serves = slot in member.offered
            else:
                serves = not may_lack_any and str(service) not in named
            if service in member.services:
                states[slot] = ServiceState.SERVING if serves else ServiceState.NO_LISTENER
        return bytes(states)
