# SPDX-License-Identifier: BSD-2-Clause
"""Tests that connections survive in each tunnel format, over an IPv4 or IPv6 underlay."""

import pytest

from pyxdp_gossip.popbox.agents import Settings
from pyxdp_gossip.popbox.crowd import Crowd
from tests.box.kept import KeepPop
from tests.box.pop import assert_nothing_broke, change_hops, nothing_misdelivered
from tests.box.table_truth import wait_tables_match
from tests.box.traffic import Connection, session_of

pytestmark = pytest.mark.slow

CONNECTIONS = 40
REFUSED = ("tunnel_malformed", "tunnel_bad_cookie", "tunnel_bad_source", "no_checksum")
GROUPS = {4: "239.192.7.1:7946", 6: "[ff05::7:1]:7946"}
# All other tests use GUE over IPv4. test_formats_bpf.py covers every other combination.
FORMATS = [("gue", 6), ("geneve", 6), ("vxlan", 4), ("ipip", 6)]


def settings(encapsulation: str, version: int, plane: str) -> Settings:
    """Returns the agents' configuration."""
    return {
        "gossip": {"group": GROUPS[version]},
        "dataplane": {"encapsulation": encapsulation, "vni": 7, "plane": plane},
        "table": {"sessions_v4": 4096, "sessions_v6": 4096},
    }


@pytest.mark.parametrize(("encapsulation", "version"), FORMATS)
def test_connections_of_both_families_survive_in_each_tunnel_format(
    keep_pop: KeepPop, encapsulation: str, version: int
) -> None:
    plane = "xdp" if encapsulation == "vxlan" else "xsk"
    pop = keep_pop(settings=settings(encapsulation, version, plane), hosts=2)
    box = pop.box
    with nothing_misdelivered(box), Crowd(box, CONNECTIONS, seed=version) as crowd:
        crowd.wait_ready()
        assert wait_tables_match(box) == CONNECTIONS
        # Packets may have been refused at the start, before the hosts had all joined.
        refused = {name: pop.count_all(name) for name in REFUSED}
        change_hops(box, 3, version, crowd)
        box.set_next_hops([1])
        made = [Connection(box, family).connect() for family in (4, 6)]
        assert [connection.ask() for connection in made] == [1, 1]
        pop.wait_owner(session_of(made[0].port), 1)
        box.set_next_hops([2])
        assert [connection.ask() for connection in made] == [1, 1], "strays"
        pop.forget(2, session_of(made[0].port))
        assert made[0].ask() == 1, "a flood"
        assert pop.count(2, "miss_flooded") > 0
        assert pop.count(1, "delivered_flood") > 0
        box.set_next_hops(box.host_ids)
        change_hops(box, 2, version + 1, crowd)
        assert pop.count_all("delivered_stray") > 0
        assert_nothing_broke(crowd.finish())
        for connection in made:
            connection.close()
    assert {name: pop.count_all(name) for name in REFUSED} == refused
