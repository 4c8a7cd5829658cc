# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a chaos run excuses only what the clients' next hops explain."""

from __future__ import annotations

import pytest

from pyxdp_gossip.popbox import names
from tests.box.chaos.faults import KINDS
from tests.box.chaos.hops import (
    Packet,
    Stall,
    find_stalls,
    late_groups,
    parse,
    without_lucky_survivors,
)
from tests.box.chaos.schedule import Fault, History
from tests.box.situations.runner.judge import broken_only_with_agents
from tests.box.situations.runner.measured import LIMIT_S, Outcome, Play


def line(at: float, host: int, port: int) -> str:
    hop = f"{names.ROUTER_MAC} > {names.host_address(host).mac}"
    return f"{at} {hop}, IPv4, length 66: 203.0.113.11.{port} > {names.VIP4}.80: tcp 0\n"


@pytest.mark.parametrize(
    ("name", "expected"), [("host frozen", [Stall(10_000, 11.0, 19.0)]), ("tunnel filtered", [])]
)
def test_stall_lasts_until_a_packet_goes_to_a_working_host(
    name: str, expected: list[Stall]
) -> None:
    (kind,) = (kind for kind in KINDS if kind.name == name)
    packets = [(9.0, 3, 10_000), (11.0, 3, 10_000), (12.0, 1, 10_001), (15.0, 3, 10_000)]
    text = "".join(line(*packet) for packet in [*packets, (19.0, 3, 10_000), (20.0, 1, 10_001)])
    history = History(begun={1: 10.0}, ended={1: 16.0})
    assert find_stalls(parse(text, [Fault(1, kind, 3, 0, 6)], history)) == expected


def play_of(wait_s: float) -> Play:
    """Returns a play of two clients, of which the first waits from the time 100 on."""
    waits = [(10_000, 100.0, wait_s, wait_s)]
    first = Outcome("web", served_s=wait_s, notified_s=wait_s, long_waits=waits)
    return Play([first, Outcome("web")], {}, 0, 1)


@pytest.mark.parametrize(
    ("without_s", "without_stalls", "with_s", "stall", "is_late"),
    [
        pytest.param(0.5, [], 9.5, Stall(10_000, 100, 109), False, id="only with agents"),
        pytest.param(0.5, [], 9.5, Stall(10_002, 100, 109), False, id="on its other port"),
        pytest.param(0.5, [], 9.5, Stall(10_001, 100, 109), True, id="another client"),
        pytest.param(0.5, [], 9.5, Stall(10_000, 90, 101), True, id="mostly before the wait"),
        pytest.param(6, [Stall(10_000, 100, 106)], 12, Stall(10_000, 100, 106), True, id="in both"),
        pytest.param(0.5, [], LIMIT_S, Stall(10_000, 100, 114), True, id="the client gave up"),
    ],
)
def test_wait_is_late_unless_a_stall_explains_it(
    without_s: float, without_stalls: list[Stall], with_s: float, stall: Stall, is_late: bool
) -> None:
    late = late_groups(play_of(without_s), without_stalls, play_of(with_s), [stall])
    assert bool(late) == is_late


def test_hosts_packet_is_listed_under_the_clients_port() -> None:
    hop = f"{names.host_address(2).mac} > {names.ROUTER_MAC}"
    text = f"5.0 {hop}, IPv6, length 74: {names.VIP6}.80 > 2001:db8::1.10000: tcp 0\n"
    assert list(parse(text, [], History())) == [Packet(5.0, 10_000, 2, False)]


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
