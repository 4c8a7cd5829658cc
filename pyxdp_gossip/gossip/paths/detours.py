# SPDX-License-Identifier: BSD-2-Clause
"""Finds a third host that reaches the owners which do not reply to this host's probes.

A detour rests on proof of both its legs, which is renewed in each round:

1. This host probes the third host through the tunnel.
2. After the reply, it sends that host an `IndirectProbe` that lists the owners.
3. The third host probes each owner that it reaches directly, and reports those that reply.

That report is a proof for the grace period, so no client of a detoured owner is reset. This host
may lack the owners' sessions, because their gossip may not arrive either. So its misses take
the detour too, and one third host serves all owners. csrc/bpf/lib/detour.h sends the packets.

Source: the indirect ping of SWIM (Das, Gupta and Motivala, DSN 2002, section 3.1).

If a detour begins or ends while a client waits for its reset, the wait starts again. If the third
host has a detour itself, the wait lasts as long as that detour.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from pyxdp_gossip.gossip.events import DetourChanged, ProbeWanted
from pyxdp_gossip.gossip.state.context import Context, MemberDatagram
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.state.outbox import Endpoint
from pyxdp_gossip.gossip.state.service_map import ServiceMap
from pyxdp_gossip.gossip.wire.codec import PROBED_IN_SECTION
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import IndirectProbe
from pyxdp_gossip.units import NS_PER_MS

CANDIDATES: Final = 3  # The hosts that are tried in a round while an owner lacks a recent proof.
ROUNDS_VALID: Final = 3  # A proof outlasts two rounds whose packets are lost.
UNMARKED: Final = (3, 4)  # The tunnel formats VXLAN and IP-in-IP, which cannot mark a detour.


class Detours:
    """Selects this host's third host, and probes owners for other hosts. Times are in ns.

    Args:
        nonces: yields the nonces for the probes, which also select the candidates at random.
    """

    def __init__(
        self, context: Context, members: MemberTable, services: ServiceMap, nonces: Iterator[int]
    ) -> None:
        self._emit = context.emit
        self._outbox = context.outbox
        self._has_marks = context.local.tunnel_format not in UNMARKED
        self._round_ns = context.timing.silent_probe_interval_ms * NS_PER_MS
        self._members = members
        self._services = services
        self._nonces = nonces
        self._round_at = 0
        self._detour = DetourChanged(None, frozenset())
        self._candidates: dict[int, int] = {}  # Maps this round's candidates to their nonces.
        self._proofs: dict[int, dict[int, int]] = {}  # When each third host reported each owner.
        # Maps each owner that is probed for other hosts to the probe's nonce and time, and to them.
        self._requests: dict[int, tuple[int, int, dict[Endpoint, Member]]] = {}

    def next_timer(self) -> int | None:
        """Returns when the next round is due."""
        if not self._detour.owners <= self._members.unanswering:
            return 0
        return self._round_at if self._has_marks and self._members.unanswering else None

    def handle_timer(self, now: int) -> None:
        """Ends the detours that have no proof or no need, and begins a round if one is due."""
        due = self.next_timer()
        if due is None or now < due:
            return
        self._select(now)
        if now >= self._round_at and self._members.unanswering:
            self._round_at = now + self._round_ns
            self._candidates = {third.host: self._probe(third) for third in self._to_try(now)}

    def resume_after_stall(self, now: int) -> None:
        """Renews the proofs, because this agent could not request new ones."""
        self._proofs = {third: dict.fromkeys(owners, now) for third, owners in self._proofs.items()}

    def _to_try(self, now: int) -> list[Member]:
        """Returns the current third host, and further candidates unless it proves all owners."""
        owners = self._owners()
        candidates = [member for member in self._members if self._is_candidate(member)]
        chosen = [member for member in candidates if member.host == self._detour.via]
        if not chosen or self._recent(chosen[0].host, now) < len(owners):
            others = [
                member
                for member in candidates
                if member.host != self._detour.via
                and any(member.host not in owner.accusers for owner in owners)
            ]
            chosen += sorted(others, key=lambda _: next(self._nonces))[:CANDIDATES]
        return chosen if owners else []

    def _owners(self) -> list[Member]:
        members = map(self._members.get, sorted(self._members.unanswering))
        return [member for member in members if member and member.has_tunnel]

    def _is_candidate(self, member: Member) -> bool:
        """A third host drops the packets of a service that it lacks."""
        return (
            member.agent_is_running
            and not member.is_unreachable
            and len(member.services.slots) == len(self._services.services)
        )

    def _probe(self, member: Member) -> int:
        nonce = next(self._nonces)
        self._emit(ProbeWanted(member.host, member.address, member.tunnel_port, nonce))
        return nonce

    def on_probe_reply(self, host: int, nonce: int, now: int) -> None:
        """Continues with a candidate or an owner that has replied."""
        member = self._members.get(host)
        if member and member.endpoint and self._candidates.get(host) == nonce:
            if owners := tuple(owner.host for owner in self._owners()[:PROBED_IN_SECTION]):
                self._outbox.put(member.endpoint, DatagramType.MEMBERSHIP, IndirectProbe(owners))
        elif host in self._requests and self._requests[host][0] == nonce:
            reply = IndirectProbe((host,), is_reply=True)
            for endpoint, requester in self._requests.pop(host)[2].items():
                requester.third_host_until = now + ROUNDS_VALID * self._round_ns
                self._outbox.put(endpoint, DatagramType.MEMBERSHIP, reply)

    def on_indirect_probe(self, delivery: MemberDatagram, message: IndirectProbe) -> None:
        """Handles a member's request, or a candidate's report."""
        third, now = delivery.member.host, delivery.now
        if not message.is_reply:
            self._probe_for(delivery, message.hosts, now)
        elif third in self._candidates:
            self._proofs.setdefault(third, {}).update(dict.fromkeys(message.hosts, now))
            self._select(now)

    def _probe_for(self, request: MemberDatagram, hosts: tuple[int, ...], now: int) -> None:
        """Probes the hosts that this host reaches directly. Concurrent requests share a probe."""
        since = now - self._round_ns // 2
        self._requests = {host: row for host, row in self._requests.items() if row[1] > since}
        for member in map(self._members.get, hosts):
            if member and member.state.active and not member.is_unreachable:
                if member.host not in self._requests:
                    self._requests[member.host] = self._probe(member), now, {}
                self._requests[member.host][2][request.endpoint] = request.member

    def _recent(self, third: int, now: int) -> int:
        """Returns the number of owners that a third host has proved in the last full round."""
        return sum(now - at <= self._round_ns for at in self._proofs.get(third, {}).values())

    def _select(self, now: int) -> None:
        """Selects the third host with the most recent proofs, and applies them to the owners."""
        since, unanswering = now - ROUNDS_VALID * self._round_ns, self._members.unanswering
        valid = {
            third: {host: at for host, at in proofs.items() if at > since and host in unanswering}
            for third, proofs in self._proofs.items()
            if (member := self._members.get(third)) and member.state.active
        }
        self._proofs = {third: proofs for third, proofs in valid.items() if proofs}
        before = self._detour
        via = max(
            self._proofs,
            key=lambda third: (self._recent(third, now), third == before.via),
            default=None,
        )
        proofs = {} if via is None else self._proofs[via]
        self._detour = DetourChanged(via, frozenset(proofs))
        for owner in filter(None, map(self._members.get, sorted(before.owners | proofs.keys()))):
            if owner.host in proofs:
                owner.proved_at = max(owner.proved_at, proofs[owner.host])
            self._members.set_reachability(owner, is_detoured=owner.host in proofs)
        if self._detour != before:
            self._emit(self._detour)
