# SPDX-License-Identifier: BSD-2-Clause
"""Tests the cause and the host that the agent records with each reset that it orders."""

from __future__ import annotations

import pytest

from pyxdp_gossip._native import UNOWNED
from pyxdp_gossip.event_records import EventKind, KernelView, ResetCause
from pyxdp_gossip.gossip.events import Misses, ResetWanted
from tests.unit.gossip.scripted_pop import ScriptedHost, ScriptedPop, event

CLIENT = 5


def settled() -> tuple[ScriptedPop, list[ScriptedHost]]:
    pop = ScriptedPop()
    hosts = pop.start_all(1, 2, 3)
    for host in hosts:
        host.kernel = {}
    pop.run(pop.timing.silence_ms)
    return pop, hosts


def causes(pop: ScriptedPop, host: ScriptedHost, kind: EventKind) -> list[tuple[int, int]]:
    """Reports a packet of the client to `host`, and returns the resets that follow."""
    record = event(kind, CLIENT)._replace(at=pop.now)
    host.core.handle_event(Misses(record.pack(), are_repeated=kind != EventKind.MISS), pop.now)
    pop.run(2 * pop.timing.silence_ms)
    return [(event.cause, event.host) for event in host.events if isinstance(event, ResetWanted)]


@pytest.mark.parametrize(
    ("kernel", "expected"),
    [
        ({}, (ResetCause.NO_SOCKET, UNOWNED)),
        (None, (ResetCause.NO_REPLY, 3)),
        ({CLIENT: KernelView.UNCONFIRMED}, (ResetCause.OUT_OF_WINDOW, 3)),
    ],
    ids=["no socket", "no reply", "out of window"],
)
def test_reset_after_a_query_names_the_reply_of_the_hosts(
    kernel: dict[int, KernelView] | None, expected: tuple[int, int]
) -> None:
    pop, (first, _, third) = settled()
    third.kernel = kernel
    assert causes(pop, first, EventKind.MISS) == [expected]


@pytest.mark.parametrize("kind", [EventKind.MISS, EventKind.RETRANSMIT_REMOTE])
def test_reset_of_a_dead_hosts_client_names_that_host(kind: EventKind) -> None:
    pop, (first, owner, _) = settled()
    pop.happens(owner, event(EventKind.OPEN, CLIENT))
    pop.run(pop.timing.silence_ms)
    owner.runs = owner.up = False
    pop.run(pop.timing.silence_ms + 500)
    assert causes(pop, first, kind) == [(ResetCause.OWNER_DOWN, 2)]
