# SPDX-License-Identifier: BSD-2-Clause
"""Tests that probes without a reply take a bounded amount of memory."""

from __future__ import annotations

from ipaddress import ip_address
from unittest.mock import Mock

from pyxdp_gossip.agent.network import probes
from pyxdp_gossip.gossip.events import ProbeAnswered, ProbeWanted

PEER = ip_address("10.8.0.2")


def test_oldest_probe_is_forgotten_once_too_many_await_a_reply(monkeypatch) -> None:
    socket, routing = Mock(), Mock()
    routing.probe_cookie.return_value = bytes(8)
    routing.reply_cookies.return_value = [bytes(8)]
    # In this test, a reply consists only of its nonce.
    monkeypatch.setattr(probes, "probe_reply_nonce", lambda payload, _: int.from_bytes(payload))
    tested, nonces = probes.Probes(socket, routing, 0), range(1, probes.PENDING_MAX + 2)
    for nonce in nonces:
        tested.send(ProbeWanted(2, PEER, 6080, nonce))
    socket.receive.return_value = [(nonce.to_bytes(8), (str(PEER), 6080)) for nonce in nonces]
    assert list(tested.receive()) == [ProbeAnswered(2, nonce) for nonce in nonces[1:]]
