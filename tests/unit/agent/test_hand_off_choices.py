# SPDX-License-Identifier: BSD-2-Clause
"""Tests when a host offers a service, which takers it chooses, and which it suspends."""

import pytest

from pyxdp_gossip.agent.hand_off.evidence import Evidence, Server
from pyxdp_gossip.agent.hand_off.suspension import Suspensions
from pyxdp_gossip.agent.hand_off.taker_failures import TakerFailures
from pyxdp_gossip.agent.hand_off.takers import Takers
from pyxdp_gossip.agent.network.peers import Fit
from pyxdp_gossip.forward.hand_off import TAKERS_MAX
from pyxdp_gossip.units import NS_PER_S

BROKEN, WORKING = Evidence(Server.NOTHING), Evidence(Server.LISTENER)


@pytest.mark.parametrize(
    ("evidence", "is_working", "is_broken"),
    [
        (Evidence(Server.LISTENER), True, False),
        (Evidence(Server.LISTENER, has_vip=False), False, True),
        (Evidence(Server.LISTENER, None, has_check=True), False, False),
        (Evidence(Server.LISTENER, False, has_check=True), False, True),
        (Evidence(Server.NOTHING, True, has_check=True), False, True),
        (Evidence(Server.LISTENER, has_vip=None), False, False),
        (Evidence(Server.NAT), False, False),
        (Evidence(Server.MAYBE_NAT), False, False),
        (Evidence(Server.MAYBE_NAT, True, has_check=True, has_vip=False), True, False),
    ],
)
def test_a_host_acts_only_on_evidence(evidence, is_working, is_broken):
    assert (evidence.is_working, evidence.is_broken) == (is_working, is_broken)


def takers_of(host, others, fit=Fit.ALWAYS):
    takers = Takers(host)
    takers.set_usable(dict.fromkeys(others, fit))
    for other in others:
        takers.set_offers(other, frozenset({0}))
    return takers


def test_every_host_of_a_large_pop_gets_the_same_share():
    hosts = set(range(200))
    chosen = [
        one for host in hosts for one in takers_of(host, hosts - {host}).choose(0, BROKEN, ())
    ]
    assert {chosen.count(host) for host in hosts} == {TAKERS_MAX}


def test_suspended_takers_are_used_only_if_the_connection_would_fail_otherwise():
    takers = takers_of(1, [2, 3])
    assert takers.choose(0, BROKEN, {(0, 2)}) == [3]
    assert takers.choose(0, BROKEN, {(0, 2), (0, 3)}) == [2, 3]
    assert takers.choose(0, WORKING, {(0, 2), (0, 3)}) == []


def test_a_smaller_mss_makes_no_path_wide_enough_for_a_service_behind_nat():
    takers = takers_of(1, [2], Fit.CLAMPED)
    assert takers.choose(0, WORKING, ()) == [2]
    assert takers.choose(0, Evidence(Server.NAT, passes_check=True), ()) == []
    assert takers.choose(0, Evidence(Server.NAT, passes_check=False), ()) == [2]


def test_one_client_or_one_burst_of_loss_suspends_nobody():
    few, brief = TakerFailures(0, 2, 0, 9 * NS_PER_S, 2), TakerFailures(0, 3, 0, 10**8, 500)
    assert Suspensions().update([few, brief], 0) == set()


def test_the_suspension_doubles_up_to_five_minutes_and_is_forgotten():
    suspensions, failing, now, lengths = Suspensions(), [TakerFailures(0, 2, 0, NS_PER_S, 3)], 0, []
    for pause_s in (1, 1, 1, 1, 1, 1, 301, 1):
        assert suspensions.update(failing, now) == {(0, 2)}
        lengths.append((suspensions.current[0, 2] - now) // NS_PER_S)
        now = suspensions.current[0, 2]
        assert suspensions.update(failing, now) == {(0, 2)}
        assert not suspensions.current
        now += pause_s * NS_PER_S
    assert lengths == [10, 20, 40, 80, 160, 300, 300, 10]
