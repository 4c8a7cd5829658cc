# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the dispatch tables are complete. mypy checks only the entries that they have."""

from typing import get_args

from pyxdp_gossip.agent.runtime.core_events import HANDLERS
from pyxdp_gossip.gossip.core import _EVENTS
from pyxdp_gossip.gossip.events import IncomingEvent, OutgoingEvent
from pyxdp_gossip.gossip.wire.codec import _ENCODERS
from pyxdp_gossip.gossip.wire.messages import Message, Records, Unknown


def test_core_handles_each_incoming_event():
    assert set(_EVENTS) == set(get_args(IncomingEvent))


def test_agent_handles_each_outgoing_event():
    assert set(HANDLERS) == set(get_args(OutgoingEvent))


def test_codec_encodes_each_message_that_python_sends():
    assert set(_ENCODERS) == set(get_args(Message)) - {Records, Unknown}
