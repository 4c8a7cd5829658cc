# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a chaos run excuses a client's long wait only by a cause of its own."""

from __future__ import annotations

import pytest

from tests.box.chaos.faults import KINDS
from tests.box.chaos.hops import Outage, Packet
from tests.box.chaos.waits import late_clients, unexplained_waits
from tests.box.situations.runner.measured import LIMIT_S, Outcome, Play

OWNER, OTHER = 3, 1
PORT, NEXT_PORT, OTHER_CLIENT = 10_000, 10_002, 10_001  # The play has two clients.
HANDSHAKE = [
    Packet(90, PORT, OWNER, True, flags="S"),
    Packet(90, PORT, OWNER, False, flags="S."),
    Packet(90, PORT, OWNER, True),
]


def sent(at, host=OWNER, port=PORT, flags=".", *, is_lost=False):
    return Packet(at, port, host, True, is_lost, flags)


def outage(name, began, ended, host=OWNER):
    (kind,) = (kind for kind in KINDS if kind.name == name)
    return Outage(kind, host, began, ended)


def recorded(wait_s, packets=(), outages=(), *, client=0, is_lossy=False):
    """Returns a play in which one client waits from the time 100 on, with its unexplained waits."""
    outcomes = [Outcome("web"), Outcome("web")]
    waits = [(PORT + client, 100.0, wait_s, wait_s)]
    outcomes[client] = Outcome("web", wait_s, wait_s, is_lossy=is_lossy, long_waits=waits)
    play = Play(outcomes, {}, 0, 1)
    return play, unexplained_waits(play, [*HANDSHAKE, *packets], outages)


def is_late(with_agents, without=None):
    return bool(late_clients(*(without or recorded(0.5)), with_agents[1]))


@pytest.mark.parametrize(
    ("wait_s", "without", "expected"),
    [
        pytest.param(7.9, recorded(3), False, id="five seconds are allowed"),
        pytest.param(8.1, recorded(3), True, id="more are not"),
        pytest.param(9, recorded(9, client=1), True, id="another client waited"),
        pytest.param(LIMIT_S, recorded(LIMIT_S, client=1), True, id="another client hung"),
        pytest.param(LIMIT_S, recorded(LIMIT_S), True, id="it hung in both plays"),
        pytest.param(9, recorded(9, [sent(100, is_lost=True), sent(109)]), True, id="by chance"),
    ],
)
def test_client_is_compared_only_with_itself(wait_s, without, expected):
    assert is_late(recorded(wait_s), without) == expected


@pytest.mark.parametrize(
    ("wait_s", "packets", "expected"),
    [
        pytest.param(9.5, [sent(100, is_lost=True), sent(109)], False, id="stalled"),
        pytest.param(9.5, [sent(91, is_lost=True), sent(101)], True, id="mostly before the wait"),
        pytest.param(
            9.5, [sent(100, port=OTHER_CLIENT, flags="S", is_lost=True)], True, id="another client"
        ),
        pytest.param(
            9.5, [sent(100, port=NEXT_PORT, flags="S", is_lost=True)], False, id="its next port"
        ),
        pytest.param(
            9.5,
            [sent(99, OTHER, NEXT_PORT, "S"), sent(100, is_lost=True)],
            True,
            id="a connection that it has closed",
        ),
        pytest.param(LIMIT_S, [sent(100, is_lost=True)], False, id="it gave up in a stall"),
        pytest.param(LIMIT_S, [sent(100, is_lost=True), sent(114)], True, id="it gave up later"),
    ],
)
def test_wait_is_excused_while_the_clients_packets_go_to_a_failed_host(wait_s, packets, expected):
    assert is_late(recorded(wait_s, packets)) == expected


@pytest.mark.parametrize(
    ("wait_s", "hop", "fault", "expected"),
    [
        pytest.param(LIMIT_S, OWNER, outage("power fails", 100, 104), False, id="owner died"),
        pytest.param(LIMIT_S, OTHER, outage("power fails", 100, 104), True, id="it was forwarded"),
        pytest.param(LIMIT_S, OWNER, outage("power fails", 100, 104, OTHER), True, id="other host"),
        pytest.param(LIMIT_S, OTHER, outage("power fails", 100, 104, OTHER), True, id="next hop"),
        pytest.param(LIMIT_S, OWNER, outage("gossip filtered", 100, 104), True, id="other fault"),
        pytest.param(LIMIT_S, OWNER, outage("link fails", 100, 101), True, id="owner returned"),
        pytest.param(9, OWNER, outage("link fails", 100, 104), False, id="owner backed off"),
    ],
)
def test_silent_client_is_excused_only_by_its_owners_outage(wait_s, hop, fault, expected):
    packets = [sent(99.9, hop), sent(100 + wait_s, hop)]
    assert is_late(recorded(wait_s, packets, [fault])) == expected


@pytest.mark.parametrize("is_lossy", [False, True])
@pytest.mark.parametrize("was_reset", [False, True])
def test_lossy_path_excuses_a_hang_only_if_a_reset_was_sent(is_lossy, was_reset):
    packets = [Packet(103, PORT, OTHER, False, flags="R")] * was_reset
    assert is_late(recorded(LIMIT_S, packets, is_lossy=is_lossy)) != (is_lossy and was_reset)
