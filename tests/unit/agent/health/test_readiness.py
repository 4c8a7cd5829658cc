# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host does not become ready while it is isolated by mistake."""

from __future__ import annotations

import pytest

from pyxdp_gossip.agent.proxy_state.readiness import PEER_TIMEOUT_NS, UNREADABLE_PEER_NS, Readiness


def is_ready(readiness: Readiness, now: int, *, others: int = 0, expect: int | None = None) -> bool:
    readiness.update(now, is_up=True, others=others, expect=expect)
    return readiness.has_joined


def test_lone_host_is_not_ready_while_it_receives_unreadable_gossip() -> None:
    readiness = Readiness(False, 0)
    readiness.saw_unreadable_peer(PEER_TIMEOUT_NS)
    assert not is_ready(readiness, PEER_TIMEOUT_NS + UNREADABLE_PEER_NS - 1)
    assert readiness.waits_for == "hosts whose gossip it cannot read"
    assert is_ready(readiness, PEER_TIMEOUT_NS + UNREADABLE_PEER_NS)


def test_announced_host_does_not_wait_after_a_restart() -> None:
    readiness = Readiness(False, 0)
    readiness.was_announced = True
    readiness.saw_unreadable_peer(0)
    assert is_ready(readiness, 1, expect=3)


def test_unreadable_gossip_does_not_hold_back_a_host_with_a_peer() -> None:
    readiness = Readiness(False, 0)
    readiness.saw_unreadable_peer(0)
    assert is_ready(readiness, 1, others=1)


@pytest.mark.parametrize(
    ("others", "now", "ready"), [(1, 0, False), (2, 0, True), (0, PEER_TIMEOUT_NS, True)]
)
def test_host_waits_for_the_expected_peers_until_the_timeout(
    others: int, now: int, ready: bool
) -> None:
    assert is_ready(Readiness(False, 0), now, others=others, expect=3) == ready
