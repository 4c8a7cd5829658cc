# SPDX-License-Identifier: BSD-2-Clause
"""A round of tickles: which clients it has, and how long it pauses."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest

from pyxdp_gossip.agent import paced_sender
from pyxdp_gossip.agent.paced_sender import BURST, tickle_job
from pyxdp_gossip.agent.tickler import Tickles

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
    ("burst_takes_s", "pause_s"),
    [(0, 0.0048), (0.002, 0.04), (3, 0.1)],
    ids=["an idle host", "a busy host", "a host that stood still"],
)
def test_a_busy_host_tickles_more_slowly(
    monkeypatch: pytest.MonkeyPatch, burst_takes_s: float, pause_s: float
) -> None:
    clock = SimpleNamespace(monotonic=itertools.count(0, burst_takes_s).__next__)
    monkeypatch.setattr(paced_sender, "time", clock)
    assert next(tickle_job(Packets(), round_of(set()))) == pytest.approx(pause_s)
