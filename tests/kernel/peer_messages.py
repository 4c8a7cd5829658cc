# SPDX-License-Identifier: BSD-2-Clause
"""Simulates a peer of the data path: its failure, and its socket queries."""

from __future__ import annotations

from pyxdp_gossip.event_records import KernelView
from tests.golden.tunnel import CONTROL, COOKIES, QUERY, gue, outer
from tests.golden.world import PEER
from tests.kernel.dataplane_fixture import HostUnderTest

MARK_AT = 14 + 20 + 8 + 5  # The offset of the mark in the GUE header, after Ethernet, IPv4 and UDP.
ETHERNET_AND_IP = {4: 14 + 20, 6: 14 + 40}


def fail_peer(host: HostUnderTest, policy: int) -> None:
    """Marks the peer as failed, with the given reset policy for its clients."""
    host.plane.owners.lose(PEER)
    host.plane.owners.set_fate(PEER, policy)


def socket_query(host: HostUnderTest, frame: bytes, family: int) -> KernelView:
    """Sends a peer's socket query about the frame's session, and returns the reply."""
    segment = frame[14 : ETHERNET_AND_IP[family] + 20]
    header = gue(QUERY, COOKIES.unicast[0], first=CONTROL, mark={4: 4, 6: 41}[family])
    answer = host.run(outer(header + b"the-nonc" + segment.ljust(60, b"\0")))
    assert answer.ending == "probe_answered"
    return KernelView(answer.frame[MARK_AT])
