# SPDX-License-Identifier: BSD-2-Clause
"""Decides whether this host can serve a service's new connections. This module does no I/O.

A configured service is not always a working one: a Kubernetes node without a pod has the service,
and drops its SYNs. A host therefore offers a service only if it has a listener for it, or, behind
NAT, if the service's health check passes.

Three predicates serve three decisions, and differ where the evidence is uncertain. For a service
with a local VIP and no health check, they give these results:

    Server                      accepts            is_broken     is_working
                                (routes, drains)   (hands off)   (offers)
    LISTENER, HIDDEN_LISTENER   yes                no            yes
    NAT, MAYBE_NAT              yes                no            no, it needs a passing check
    MAYBE_NOTHING               no                 no            no, it needs a passing check
    NOTHING                     no                 yes           no

A failed check makes any service broken. The loss of the VIP does so in the first and the last row.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from pyxdp_gossip.agent.announce.facts import CheckResult
from pyxdp_gossip.agent.formats.hand_off_rules import ListenerLookup, Refusal


class Server(Enum):
    """What receives a service's connections on this host."""

    LISTENER = auto()
    HIDDEN_LISTENER = auto()
    """A listener that is in a VRF or bound to a device, so that XDP may be unable to find it."""
    NAT = auto()
    """A NAT rule, which has redirected the recent connections."""
    MAYBE_NAT = auto()
    """A DNAT rule may serve it: its VIP is not local, or it has had no listener since that rule."""
    MAYBE_NOTHING = auto()
    """Like MAYBE_NAT, but a client was refused or a listener closed, and none was redirected since.

    A rule may redirect only some clients, so this starts no hand-off.
    """
    NOTHING = auto()


@dataclass(frozen=True, slots=True)
class Evidence:
    """What this host knows of one of its services.

    Attributes:
        passes_check: whether the last health check passed, or None if none has run.
        has_check: whether the service has a health check.
        has_vip: whether the VIP is local, or None if it never was, as with TPROXY or NAT.
        is_seen: whether the agent sees the replies, without which it learns no QUIC session.
        was_read: whether the kernel has listed the listeners. If not, none of them is found.
    """

    server: Server
    passes_check: bool | None = None
    has_check: bool = False
    has_vip: bool | None = True
    is_seen: bool = True
    was_read: bool = True

    @property
    def needs_listener(self) -> bool:
        """Whether the connections end in this network namespace."""
        return self.server not in (Server.NAT, Server.MAYBE_NAT, Server.MAYBE_NOTHING)

    def accepts(self, result: CheckResult | None, *, is_direct: bool) -> bool:
        """Returns False if new connections appear to be refused.

        Args:
            result: the state of the service's health check, if it has one.
            is_direct: whether that check connects to the service itself.
        """
        if is_direct and result and (result.has_passed or result.is_refused):
            return not result.is_refused
        if self.needs_listener:
            return self.server is not Server.NOTHING and bool(self.has_vip)
        if result and (result.is_down or not result.has_passed):
            return not result.is_refused
        return self.server is not Server.MAYBE_NOTHING

    @property
    def refusal(self) -> Refusal:
        """The reason why new connections would fail here, apart from the state of the listener."""
        if self.needs_listener and self.has_vip is False:
            return Refusal.NO_VIP
        return Refusal.CHECK_FAILED if self.passes_check is False else Refusal.NONE

    @property
    def is_broken(self) -> bool:
        """Whether new connections are known to fail here."""
        return bool(self.refusal) or self.server is Server.NOTHING

    @property
    def is_working(self) -> bool:
        """Whether connections that are handed to this host are known to be served."""
        needs_check = self.has_check or not self.needs_listener
        if self.is_broken or not self.is_seen or (self.needs_listener and not self.has_vip):
            return False
        return bool(self.passes_check) or not needs_check

    @property
    def lookup(self) -> ListenerLookup:
        """What it means if the XDP program finds no listener."""
        if not self.needs_listener:  # A listener that it finds may be another program's.
            return ListenerLookup.IGNORED
        if self.server in (Server.LISTENER, Server.NOTHING):
            return ListenerLookup.EXPECTED
        return ListenerLookup.UNSEEN
