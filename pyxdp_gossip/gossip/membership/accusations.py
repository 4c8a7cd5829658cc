# SPDX-License-Identifier: BSD-2-Clause
"""Sends this host's accusations, and counts those of the other hosts."""

from __future__ import annotations

from typing import Final

from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.member import Member
from pyxdp_gossip.gossip.state.member_table import MemberTable
from pyxdp_gossip.gossip.state.outbox import MERGED_MAX, Destination
from pyxdp_gossip.gossip.wire.codec import SECTIONS_MAX, encode_message
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import Accusation
from pyxdp_gossip.units import NS_PER_MS

PAUSE_PER_HOST_NS: Final = 500_000
"""After it has sent accusations, a host collects further ones for this long per peer, but for at
most one probe interval. The timeouts of a rack's hosts end at different moments, so each accusation
could otherwise get a datagram of its own."""
_SECTION_BYTES: Final = len(encode_message(Accusation(0, 0)))


class AccusationSender:
    """Sends the first accusations at once, and those that follow in batches, as a rack fails."""

    def __init__(self, context: Context, members: MemberTable) -> None:
        self._outbox = context.outbox
        self._members = members
        self._pause_max_ns = context.timing.probe_interval_ms * NS_PER_MS
        self._unsent: dict[Destination, list[Accusation]] = {}
        self._send_at = 0

    def add(self, destination: Destination, accusation: Accusation) -> None:
        """Queues an accusation for one host, or for the group if `destination` is None."""
        self._unsent.setdefault(destination, []).append(accusation)

    def next_timer(self) -> int | None:
        """Returns when the queued accusations are due, in ns."""
        return self._send_at if self._unsent else None

    def handle_timer(self, now: int) -> None:
        """Sends the queued accusations if they are due."""
        if not self._unsent or now < self._send_at:
            return
        pause = PAUSE_PER_HOST_NS * self._members.active_count
        self._send_at = now + min(pause, self._pause_max_ns)
        for destination, accusations in self._unsent.items():
            self._send(destination, accusations)
        self._unsent.clear()

    def _send(self, destination: Destination, accusations: list[Accusation]) -> None:
        # The outbox merges the payloads for one host by their size alone, and a receiver refuses a
        # datagram that has too many sections.
        sections_max = SECTIONS_MAX if destination is None else SECTIONS_MAX // MERGED_MAX
        step = min(sections_max, self._outbox.capacity.payload // _SECTION_BYTES)
        for start in range(0, len(accusations), step):
            part = accusations[start : start + step]
            self._outbox.put(destination, DatagramType.MEMBERSHIP, *part)


def recent_accusers(member: Member, since: int) -> set[int]:
    """Returns the hosts that have accused a member since that time, in ns."""
    return {host for host, at in member.accusers.items() if at >= since}


def has_quorum(member: Member, observers: set[int], since: int) -> bool:
    """Counts the votes against a member whose agent is not running.

    The votes are validated only when there are enough of them. The invalid ones are then discarded,
    so that they do not cause another count with each further vote.
    """
    needed = (len(observers) + 1) // 2 + 1 - member.found_dead
    if len(member.accusers) < needed:
        return False
    valid = recent_accusers(member, since) & observers
    member.accusers = {host: member.accusers[host] for host in valid}
    return len(valid) >= needed


def is_for_other_incarnation(accusation: Accusation, member: Member) -> bool:
    """Returns whether an accusation is about another incarnation, and must be ignored.

    Incarnation 0 means "unknown", and matches any incarnation. An agent uses 0 for the members that
    it adopted from the tables.

    An accusation of an earlier incarnation is not ignored if the member is dead or has left. The
    accuser has then merely missed that the member restarted before it went away.
    """
    if 0 in (accusation.incarnation, member.incarnation):
        return False
    if accusation.incarnation == member.incarnation:
        return False
    return member.state.active or accusation.incarnation > member.incarnation
