# SPDX-License-Identifier: BSD-2-Clause
"""New connections fail without agents when a proxy stops, hangs or drains, and not with them."""

import pytest

from tests.box.hand_off.scenes import RESTARTS, VARIANTS, play, play_http3

# A hung proxy gets its quarter of at most 200 connections a second for two seconds. That is 100,
# with a standard deviation of 9.
SWALLOWED_MAX = 160
pytestmark = pytest.mark.usefixtures("no_box")


@pytest.mark.parametrize(
    "variant",
    [
        pytest.param(one, id=one.name, marks=[pytest.mark.full] * (number > 0))
        for number, one in enumerate(VARIANTS)
    ],
)
def test_other_hosts_serve_the_new_connections(variant):
    restarts, stopped, hangs, drains = play(variant, 400).values()
    assert restarts[0].affected > RESTARTS
    assert restarts[1].affected <= 1
    for without, with_agents in (stopped, drains):
        assert without.affected > without.opened / 8
        assert (with_agents.affected, with_agents.others) == (0, 0)
    assert hangs[0].affected > SWALLOWED_MAX
    assert 0 < hangs[1].affected <= SWALLOWED_MAX
    assert not hangs[1].others


@pytest.mark.parametrize("ipv6", [False, pytest.param(True, marks=pytest.mark.full)])
def test_other_hosts_serve_new_http3_connections(ipv6):
    without, with_agents = play_http3(30, ipv6=ipv6, multicast=not ipv6)
    assert without.affected > 0
    assert (with_agents.affected, with_agents.others) == (0, 0)
