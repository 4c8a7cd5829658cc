# SPDX-License-Identifier: BSD-2-Clause
"""Tests that all connections survive a host's link failure, including those that the host owns."""

from __future__ import annotations

import pytest

from pyxdp_gossip.popbox import Box, names
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.kept import SETTINGS, KeepPop
from tests.box.pop import assert_nothing_broke, change_hops, nothing_misdelivered
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

VICTIM = 2


def set_link(box: Box, state: str) -> None:
    """Sets the victim's link down or up. On up, restores its routes as a network manager would."""
    lines = [f"link set eth0 {state}"]
    if state == "up":
        address = names.host_address(VICTIM)
        lines += [
            f"addr replace {address.ipv6}/64 dev eth0 nodad",
            f"neigh replace {names.ROUTER4} lladdr {names.ROUTER_MAC} dev eth0 nud permanent",
            f"neigh replace {names.ROUTER6} lladdr {names.ROUTER_MAC} dev eth0 nud permanent",
            f"route replace default via {names.ROUTER4}",
            f"route replace ::/0 via {names.ROUTER6} dev eth0",
        ]
    text = "".join(f"{line}\n" for line in lines)
    box.run_in(box.host_namespace(VICTIM), ["ip", "-batch", "-"], text)


@pytest.mark.promise(1)
def test_link_flap_breaks_no_connection(keep_pop: KeepPop) -> None:
    pop = keep_pop(settings=SETTINGS)
    box = pop.box
    with nothing_misdelivered(box), Crowd(box, connections=60, seed=1) as crowd:
        crowd.wait_ready()
        change_hops(box, 2, 1, crowd)
        set_link(box, "down")
        box.set_next_hops([1, 3])
        wait_for(
            lambda: box.agent_stats(1)["members"][str(VICTIM)] not in ("alive", "suspect"),
            "the others miss it",
        )
        assert box.agent_stats(VICTIM)["interface"] == "down"
        crowd.wait_report()
        set_link(box, "up")
        wait_for(
            lambda: box.agent_stats(1)["members"][str(VICTIM)] == "alive",
            "the others have it again",
        )
        forwarded = pop.count(VICTIM, "stray_forwarded")
        change_hops(box, 4, 2, crowd)
        assert pop.count(VICTIM, "stray_forwarded") > forwarded
        assert_nothing_broke(crowd.finish())
