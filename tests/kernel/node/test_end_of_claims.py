# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a claim keeps no client from the host that should serve it."""

import time

import pytest

from pyxdp_gossip import Session
from pyxdp_gossip.agent.sessions.lookup import SessionLookup
from tests.kernel import nodes
from tests.kernel.nodes import QUIC4, QUIC6
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

hosts = nodes.hosts


def test_claim_during_the_join_takes_only_a_session_without_an_owner(hosts, monkeypatch):
    on_synced = SessionLookup.on_synced

    def claim_first(lookup, now):
        for session in (QUIC4, QUIC6):
            lookup.claim(session, now)
        on_synced(lookup, now)

    with nodes.running(hosts[0]) as one:
        one.claim(QUIC4)
        monkeypatch.setattr(SessionLookup, "on_synced", claim_first)
        with nodes.running(hosts[1]) as two:
            wait_for(lambda: one.owner(QUIC6) == 2, "the claim of the new session")
            assert (one.owner(QUIC4), two.owner(QUIC4)) == (1, 1)
            for node, other in ((two, one), (one, two)):
                wait_for(lambda n=node, o=other: claims(n, o) == n.host_id, "a later claim")


def claims(node, observer, session: Session = QUIC4):
    """Claims a session as a busy server does, and returns its owner as `observer` has it."""
    node.claim(session)
    return observer.owner(session)


def test_renewed_claim_outlasts_the_idle_timeout_but_not_a_drain(hosts):
    host = hosts[0]
    host.tables["gossip"]["idle_timeout_s"] = 5
    nodes.configure(host)
    with nodes.running(host) as node:
        node.claim(QUIC4)
        node.claim(QUIC6)
        while node.owner(QUIC6):
            node.claim(QUIC4)
            time.sleep(0.3)
        assert node.owner(QUIC4) == 1
        node.drain()
        wait_for(lambda: claims(node, node) is None, "the end of the drain")
        assert claims(node, node, QUIC6) is None
        node.undrain()
        wait_for(lambda: claims(node, node) == 1, "a new claim")
