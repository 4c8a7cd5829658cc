# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a chaos run reads its capture, and excuses only the resets that next hops explain."""

from __future__ import annotations

import pytest

from pyxdp_gossip.popbox import names
from tests.box.chaos.faults import KINDS
from tests.box.chaos.hops import Outage, Packet, parse, without_lucky_survivors
from tests.box.situations.runner.judge import broken_only_with_agents
from tests.box.situations.runner.measured import Outcome, Play

HOST = names.host_address(3).mac
CAPTURE = f"""\
11.0 {names.ROUTER_MAC} > {HOST}, ethertype IPv4 (0x0800), length 99: \
203.0.113.11.10000 > {names.VIP4}.80: Flags [P.], seq 1:34, ack 1, length 33: HTTP: GET /small
12.0 {HOST} > {names.ROUTER_MAC}, ethertype IPv6 (0x86dd), length 74: \
{names.VIP6}.80 > 2001:db8::1.10001: Flags [R], seq 1, win 0, length 0
13.0 {names.ROUTER_MAC} > {HOST}, ethertype IPv4 (0x0800), length 54: \
203.0.113.11.10000 > {names.VIP4}.80: Flags [R], seq 34, win 0, length 0
"""


@pytest.mark.parametrize(
    ("name", "host", "ended", "lost"),
    [
        ("host frozen", 3, 16, [True, False]),
        ("host frozen", 2, 16, [False, False]),
        ("host frozen", 3, 10.5, [False, False]),
        ("tunnel filtered", 3, 16, [False, False]),
        ("answers lost", 0, 16, [False, True]),
    ],
)
def test_packet_is_lost_only_to_a_fault_on_its_way(name, host, ended, lost) -> None:
    (kind,) = (kind for kind in KINDS if kind.name == name)
    assert list(parse(CAPTURE, [Outage(kind, host, 10, ended)])) == [
        Packet(11.0, 10_000, 3, True, lost[0], "P."),
        Packet(12.0, 10_001, 3, False, lost[1], "R"),
    ]


@pytest.mark.parametrize(
    ("packets", "is_harm"),
    [
        pytest.param([Packet(1, 10_000, 3, False), Packet(2, 10_000, 1, True)], False, id="stray"),
        pytest.param([Packet(1, 10_000, 1, False), Packet(2, 10_000, 1, True)], True, id="tickled"),
        pytest.param([Packet(2, 10_000, 3, True)], True, id="sent to its owner"),
        pytest.param([Packet(2, 10_000, 1, True, is_lost=True)], True, id="sent to a failed host"),
        pytest.param([Packet(2, 10_001, 1, True)], True, id="another client"),
    ],
)
def test_paused_clients_reset_is_harm_unless_it_strayed(
    packets: list[Packet], is_harm: bool
) -> None:
    without = Play([Outcome("paused", owner=3)], {}, 0, 1)
    played = Play([Outcome("paused", owner=3, broken=1, resets=[(3, 9.0)])], {3: 0.0}, 0, 1)
    compared = without_lucky_survivors(without, played, packets)
    assert bool(list(broken_only_with_agents(compared, played))) == is_harm
