# SPDX-License-Identifier: BSD-2-Clause
"""Tests decisions of the agent whose causes are hard to arrange in a POP."""

from __future__ import annotations

from ipaddress import ip_address
from unittest.mock import MagicMock, Mock

import pytest

from pyxdp_gossip.agent import startup
from pyxdp_gossip.agent.dataplane.maps.udp_maps import UdpService
from pyxdp_gossip.agent.health.host_checks import UNANSWERED_MIN, _is_unseen
from pyxdp_gossip.agent.proxy_state import announcing
from pyxdp_gossip.agent.sessions import lookup
from pyxdp_gossip.session import Service, Session

VIP = ip_address("198.51.100.1")


@pytest.mark.parametrize(
    ("id_len", "server", "is_unseen"),
    [(0, 1, True), (0, 0, False), (8, 1, False)],
    ids=["open port", "closed port", "QUIC server"],
)
def test_unanswered_datagrams_count_only_at_a_server_that_would_reply(
    id_len: int, server: int, is_unseen: bool
) -> None:
    before = UdpService(id_len, server, initials=0, unanswered=0)
    assert _is_unseen(before, before._replace(unanswered=UNANSWERED_MIN)) == is_unseen


@pytest.mark.parametrize("is_needed", [False, True])
def test_generic_mode_that_the_host_needs_is_logged_without_advice_to_leave_it(
    monkeypatch: pytest.MonkeyPatch, is_needed: bool
) -> None:
    monkeypatch.setattr(startup, "needs_generic_mode", lambda *_: is_needed)
    plane, log = Mock(**{"xsk.loops": None}), Mock()
    plane.attachments.for_uplink.return_value = Mock(
        replaced_pins=None, is_dispatched=False, refused_native="turn LRO off"
    )
    startup.log_attachment(plane, Mock(), log)
    text = log.warning.call_args.kwargs["text"]
    assert ('mode = "skb"' in text, "turn LRO off" in text) == (is_needed, not is_needed)


def test_reload_restarts_the_health_checks_only_if_they_have_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    checker = Mock()
    monkeypatch.setattr("pyxdp_gossip.agent.announce.checks.checker.Checker", checker)
    monkeypatch.setattr(announcing, "withdraw_replaced", lambda _: None)
    services = [Service(VIP, 80, "tcp", check="tcp://198.51.100.1:80")]
    tested = announcing.Announcing(Mock(announce=None, services=services), 0, Mock())
    tested.change(None, services)
    assert checker.call_count == 1
    services[0] = Service(VIP, 80, "tcp", check="tcp://198.51.100.1:81")
    tested.change(None, services)
    assert checker.call_count == 2


def test_only_a_bounded_number_of_claimed_objects_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lookup, "UDP_SESSIONS_CACHED", 2)
    sessions = [Session(ip_address("203.0.113.9"), port, VIP, 53, "udp") for port in (1, 2, 3)]
    table = MagicMock(**{"get.return_value.owner": 1, "_owner_of.return_value": 1})
    slots = {sessions[0].service: 0}
    tested = lookup.SessionLookup(1, slots, {4: table}, Mock(), Mock(), lambda _: False)
    tested.on_synced(0)
    for session in sessions:
        tested.claim(session, 0)
    assert [tested.renew(session) for session in sessions] == [False, False, True]
