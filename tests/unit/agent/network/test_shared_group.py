# SPDX-License-Identifier: BSD-2-Clause
"""Tests that two agents in one network namespace can join the same gossip group."""

from __future__ import annotations

import socket
from ipaddress import ip_address

from pyxdp_gossip.agent.network.gossip_socket import GossipSocket

GROUP = ip_address("239.192.7.1")


def test_two_agents_on_one_machine_bind_the_same_group() -> None:
    # This socket reserves the port at another address. No datagram is sent.
    with socket.socket(type=socket.SOCK_DGRAM) as reserved:
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        with (
            GossipSocket("lo", ip_address("127.0.0.2"), GROUP, port) as one,
            GossipSocket("lo", ip_address("127.0.0.3"), GROUP, port) as other,
        ):
            assert len(one.filenos) == len(other.filenos) > 1
