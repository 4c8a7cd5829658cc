# SPDX-License-Identifier: BSD-2-Clause
"""Decides whether this host can serve a service's new connections. This module does no I/O.

A configured service is not always a working one: a Kubernetes node without a pod has the service,
and drops its SYNs. A host therefore offers a service only if it has a listener for it, or, behind
NAT, if the service's health check passes.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from pyxdp_gossip.forward.hand_off import ListenerLookup, Refusal


class Server(Enum):
    """What receives a service's connections on this host."""

    LISTENER = auto()
    HIDDEN_LISTENER = auto()
    """A listener that is in a VRF or bound to a device, so that XDP may be unable to find it."""
    NAT = auto()
    """A NAT rule, which has redirected the recent connections."""
    MAYBE_NAT = auto()
    """The host has NAT rules, and the service has no local VIP, or had no listener under them."""
    NOTHING = auto()


@dataclass(frozen=True, slots=True)
class Evidence:
    """What this host knows of one of its services.

    Attributes:
        passes_check: whether the last health check passed, or None if none has run.
        has_check: whether the service has a health check.
        has_vip: whether the VIP is local, or None if it never was, as with TPROXY or NAT.
        is_seen: whether the agent sees the replies, without which it learns no QUIC session.
    """

    server: Server
    passes_check: bool | None = None
    has_check: bool = False
    has_vip: bool | None = True
    is_seen: bool = True

    @property
    def needs_listener(self) -> bool:
        """Whether the connections end in this network namespace."""
        return self.server not in (Server.NAT, Server.MAYBE_NAT)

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
