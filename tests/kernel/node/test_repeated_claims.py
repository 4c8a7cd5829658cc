# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the shortcut for a repeated claim skips no claim that matters."""

from types import SimpleNamespace

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip.api import sessions as claims_module
from tests.kernel import nodes
from tests.kernel.nodes import QUIC4
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

host, hosts = nodes.host, nodes.hosts
both = pytest.mark.parametrize("is_remote", [False, True], ids=["Node", "RemoteClaims"])


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Stops the clock of the deduplication, so that a repeat is one however slow the machine is."""
    stopped = SimpleNamespace(now=1000.0)
    monkeypatch.setattr(claims_module, "time", SimpleNamespace(monotonic=lambda: stopped.now))
    return stopped


def is_claimed(node):
    return any(not found.is_closed for _, found in node.find(QUIC4.client, QUIC4.client_port))


def claim_repeatedly(node, is_remote):
    """Returns the node or its `RemoteClaims`, for which the next claim of QUIC4 is a repeat."""
    claims = xg.RemoteClaims(node.config) if is_remote else node
    for _ in range(3):
        claims.claim(QUIC4)
    if is_remote:
        claims._send_queued()  # No batch may still be on its way when the test continues.
    wait_for(lambda: is_claimed(node), "the claim")
    return claims


def test_repeated_claim_raises_after_stop(host):
    with nodes.running(host) as node:
        claim_repeatedly(node, is_remote=False)
    with pytest.raises(RuntimeError, match="not running"):
        node.claim(QUIC4)


def test_repeated_remote_claim_raises_once_a_batch_has_failed(host, clock):
    def is_refused():
        try:
            claims.claim(QUIC4)
        except xg.HostError:
            return True
        return False

    with nodes.running(host) as node:
        claims = claim_repeatedly(node, is_remote=True)
    clock.now += claims_module.DEDUPLICATE_S
    wait_for(is_refused, "the error")


@both
def test_repeated_claim_reaches_the_agent_after_release(host, is_remote):
    with nodes.running(host) as node:
        claims = claim_repeatedly(node, is_remote)
        claims.release(QUIC4)
        wait_for(lambda: not is_claimed(node), "the release")
        claims.claim(QUIC4)
        wait_for(lambda: is_claimed(node), "the new claim")


@both
def test_repeated_claim_reaches_the_agent_after_the_interval(host, is_remote, clock):
    with nodes.running(host) as node:
        claims = claim_repeatedly(node, is_remote)
        # Another object releases the session, so that `claims` still has it as a recent one.
        xg.RemoteClaims(node.config).release(QUIC4)
        wait_for(lambda: not is_claimed(node), "the release")
        clock.now += claims_module.DEDUPLICATE_S
        claims.claim(QUIC4)
        wait_for(lambda: is_claimed(node), "the new claim")
