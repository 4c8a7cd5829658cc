# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the default route's interface is found, whatever other routes the host has."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from pyxdp_gossip.netlink.routes import default_interface
from tests.kernel.namespaces import Namespace, connect

BOGONS = {4: ("192.0.2.0/24", "0.0.0.0/8", "1.0.0.0/8"), 6: ("2001:db8::/32", "2000::/16")}
GATEWAYS = {4: ("10.8.0.1", "10.8.0.2"), 6: ("fd08::1", "fd08::2")}


@pytest.fixture
def host(netns: Callable[[str], Namespace]) -> Namespace:
    made, far = netns("h"), netns("far")
    for name in ("eth0", "eth1"):
        connect(made, name, far, name)
    made.ip("addr add 10.8.0.11/24 dev eth0")
    made.ip("addr add fd08::11/64 dev eth0")
    return made


@pytest.mark.parametrize("route", ["blackhole {}", "unreachable {}", "{} dev eth1"])
def test_more_specific_routes_do_not_hide_the_default(
    host: Namespace, family: int, route: str
) -> None:
    for prefix in BOGONS[family]:
        host.ip(f"-{family} route add {route.format(prefix)}")
    assert host.run(default_interface, family) is None
    host.ip(f"-{family} route add default via {GATEWAYS[family][0]}")
    assert host.run(default_interface, family) == "eth0"


def test_default_route_may_have_several_next_hops_in_another_table(
    host: Namespace, family: int
) -> None:
    hops = " ".join(f"nexthop via {one}" for one in GATEWAYS[family])
    host.ip(f"-{family} route add default table 7 {hops}")
    host.ip(f"-{family} rule add lookup 7")
    assert host.run(default_interface, family) == "eth0"
