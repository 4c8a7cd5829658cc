# SPDX-License-Identifier: BSD-2-Clause
"""Tests that agents harm no UDP client in the scenes, and help where the control fails."""

import pytest

from pyxdp_gossip.popbox import Box
from tests.box.udp.pop import BOX, play
from tests.box.udp.scenes import SCENES

pytestmark = pytest.mark.usefixtures("no_box")
QUICK = ("SIPp", "second host", "8443, a route", "with errors", "all floods", "one socket")
HELPED = ("second host", "new ports", "one socket")


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[] if any(word in name for word in QUICK) else pytest.mark.full)
        for name in SCENES
    ],
)
def test_agents_harm_no_client(name):
    with Box(**BOX) as box:
        without, with_agents = play(box, SCENES[name])
    assert all(count.of and not count.harmed for count in with_agents.values()), with_agents
    is_helped = any(word in name for word in HELPED)
    assert any(count.harmed for count in without.values()) == is_helped, without
