# SPDX-License-Identifier: BSD-2-Clause
"""Tests that an agent exits if its virtual machine is restored from a snapshot.

Its programs must stay attached and keep forwarding.
"""

from __future__ import annotations

import socket
from typing import Final

import pytest

from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.gossip.sealing import Envelope
from pyxdp_gossip.gossip.wire.codec import encode_message
from pyxdp_gossip.gossip.wire.header import DatagramType, decode_header
from pyxdp_gossip.gossip.wire.messages import Duplicate
from tests.kernel.agent_host import DEVICE, EVERYTHING, WAIT_TIMEOUT_S, AgentHost
from tests.kernel.namespaces import Namespace

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

KEY: Final = Key(1, bytes(range(32)))  # This is the default key of `agent_host`.
OTHER: Final = "10.8.0.99"


def other_host() -> socket.socket:
    """Returns a socket that has joined the gossip group."""
    made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    made.settimeout(WAIT_TIMEOUT_S)
    made.bind(("", 7946))
    joined = socket.inet_aton("239.192.7.1") + socket.inet_aton(OTHER)
    made.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, joined)
    return made


def test_agent_exits_on_a_duplicate_message_and_can_start_again(
    lone_agent: AgentHost, far: Namespace
) -> None:
    far.ip(f"addr add {OTHER}/24 dev {DEVICE}")
    lone_agent.configure({"gossip": {"expect": 1}})
    with far.run(other_host) as other:
        process = lone_agent.start_synced()
        data, agent = other.recvfrom(2048)
        duplicate = encode_message(Duplicate(1, decode_header(data).incarnation))
        envelope = Envelope(2, incarnation=1, salt=1, keys=[KEY])
        other.sendto(envelope.seal(DatagramType.MEMBERSHIP, duplicate), agent)
        assert lone_agent.exit_message(process).startswith("this virtual machine")
        assert lone_agent.attached() == EVERYTHING
        restarted = lone_agent.start_synced()
        other.sendto(envelope.seal(DatagramType.MEMBERSHIP, duplicate), agent)
        # The message was about the previous incarnation, so the agent keeps running.
        lone_agent.counters(restarted)
        lone_agent.stop(restarted)
