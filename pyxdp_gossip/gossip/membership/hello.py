# SPDX-License-Identifier: BSD-2-Clause
"""Sends this host's HELLOs, and matches the WELCOMEs that reply to them."""

from __future__ import annotations

from collections import deque

from pyxdp_gossip.gossip.membership.heartbeats import Heartbeats
from pyxdp_gossip.gossip.state.context import Context
from pyxdp_gossip.gossip.state.outbox import Destination, Endpoint
from pyxdp_gossip.gossip.wire.header import DatagramType
from pyxdp_gossip.gossip.wire.messages import Hello, Welcome

REQUEST_MASK = (1 << 32) - 1
REQUESTS_VALID = 1024  # The number of recent HELLOs to which a WELCOME is still accepted.
# The number of recent member list requests that are remembered. A reply to any one of them stops
# the HELLOs to the group.
MEMBER_REQUESTS_KEPT = 256


class HelloSender:
    """Sends numbered HELLOs. The first number is random, so that no replayed WELCOME matches."""

    def __init__(self, context: Context, heartbeats: Heartbeats) -> None:
        self._incarnation = context.incarnation
        self._outbox = context.outbox
        self._heartbeats = heartbeats
        self._request = context.incarnation.salt >> 32
        self._requests = 0
        self._member_requests: deque[int] = deque(maxlen=MEMBER_REQUESTS_KEPT)

    def next_request(self) -> int:
        """Returns the 32-bit number for a new request."""
        self._request = (self._request + 1) & REQUEST_MASK
        self._requests = min(self._requests + 1, REQUESTS_VALID)
        return self._request

    def challenge(self, endpoint: Endpoint, request: int, now: int) -> None:
        """Sends a HELLO that challenges an unknown incarnation to prove that it is running."""
        self._send(endpoint, Hello(request, pull=False), now)

    def send_request(self, destination: Destination, request: int, now: int, *, pull: bool) -> None:
        """Requests the receiver's member list and, if `pull` is set, its snapshot."""
        self._member_requests.append(request)
        self._send(destination, Hello(request, pull, members=True), now)

    def greet(self, endpoint: Endpoint, request: int, now: int) -> None:
        """Requests the member list from a host that may belong to another POP."""
        self._member_requests.append(request)
        hello = Hello(request, pull=False, members=True)
        self._outbox.put(endpoint, DatagramType.GREETING, self._heartbeats.flush(now), hello)

    def _send(self, destination: Destination, hello: Hello, now: int) -> None:
        beat = self._heartbeats.flush(now)
        self._outbox.put(destination, DatagramType.MEMBERSHIP, beat, hello)

    def is_reply(self, welcome: Welcome) -> bool:
        """Returns whether a WELCOME replies to a recent HELLO of this incarnation."""
        if (welcome.host, welcome.incarnation) != (
            self._incarnation.host,
            self._incarnation.number,
        ):
            return False
        return (self._request - welcome.request) & REQUEST_MASK < self._requests

    def is_member_list_reply(self, welcome: Welcome) -> bool:
        """Returns whether a WELCOME replies to a HELLO that requested the member list."""
        return self.is_reply(welcome) and welcome.request in self._member_requests
