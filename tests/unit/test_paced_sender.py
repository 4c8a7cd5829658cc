# SPDX-License-Identifier: BSD-2-Clause
"""Tickles and reminders: which clients get them, and how long a round pauses."""

from __future__ import annotations

import itertools
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from pyxdp_gossip.agent import paced_sender
from pyxdp_gossip.agent.paced_sender import BURST, reminder_job, tickle_job
from pyxdp_gossip.agent.reminders import Due
from pyxdp_gossip.agent.tickler import Tickles
from pyxdp_gossip.dataplane.missed_sessions import Answered
from pyxdp_gossip.gossip.records import EventKind
from tests.unit.scripted_pop import event

KEYS = [number.to_bytes(8, "big") for number in range(100_000)]
HOSTS = 3


class Packets:
    """Notes the keys of each burst."""

    def __init__(self) -> None:
        self.keys: list[bytes] = []

    def tickle_all(self, _family: int, keys: bytes, *_whose: object) -> None:
        self.keys += [keys[at : at + 8] for at in range(0, len(keys), 8)]


def round_of(arrived: set[bytes]) -> Tickles:
    return Tickles({4: bytearray(b"".join(KEYS))}, arrived, b"", 0, HOSTS)


def test_clients_that_arrive_before_their_turn_are_left_out() -> None:
    packets, arrived = Packets(), set(KEYS[1::2])
    job = tickle_job(packets, round_of(arrived))
    next(job)
    arrived.update(KEYS[1000:])
    assert len(list(job)) == 500 // (BURST * HOSTS)
    assert packets.keys == KEYS[:1000:2]


@pytest.mark.parametrize(
    ("burst_takes_s", "idle", "pause_s"),
    [(0, 30, 0.0048), (0.001, 30, 0.02), (0.001, 0.5, 0.04), (0.001, 0, 0.1), (3, 30, 0.1)],
    ids=["fast", "slow", "busy", "saturated", "stood still"],
)
def test_a_slow_or_busy_host_tickles_more_slowly(
    monkeypatch: pytest.MonkeyPatch, burst_takes_s: float, idle: float, pause_s: float
) -> None:
    clock = SimpleNamespace(monotonic=itertools.count(0, burst_takes_s).__next__)
    monkeypatch.setattr(paced_sender, "time", clock)
    monkeypatch.setattr(paced_sender.IdleTime, "processors", lambda _self: idle)
    assert next(tickle_job(Packets(), round_of(set()))) == pytest.approx(pause_s)


def test_a_client_that_the_stack_has_answered_gets_its_reset_again_or_nothing() -> None:
    waits, once, for_good = clients = [event(EventKind.WAITS, client) for client in range(3)]
    states = {waits.key: Answered.NO, once.key: Answered.ONCE, for_good.key: Answered.FOR_GOOD}
    packets, records = Mock(), b"".join(client.pack() for client in clients)
    list(reminder_job(packets, Due(records, records), b"", lambda _family, key: states[key]))
    packets.tickle_known.assert_called_once_with(waits.pack(), b"")
    packets.hasten_many.assert_called_once_with(waits.pack(), b"")
    assert packets.reset_known.call_args_list == [call(once.pack(), b"")] * 2
